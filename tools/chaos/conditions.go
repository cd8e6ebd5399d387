package main

// The conditions of production under which a cluster runs. They follow from the seed, and last for the whole run.

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"time"
)

// The zero value is a cluster on one fast machine, without TLS or authentication.
var conditions struct {
	tls        bool
	auth       bool
	proxy      bool
	etcdLeader bool
	previous   bool
	roundTrip  time.Duration // between any two members
	freeTime   time.Duration // to free a file of coldBytes or more
	millicores int           // for each member
}

type condition struct {
	percent int          // of the seeds draw it
	enable  func() any   // returns the drawn value
	needs   func() error // nil if it is always possible
}

var knownConditions = map[string]condition{
	"tls":         {percent: 75, enable: oneOf(&conditions.tls, true)},
	"auth":        {percent: 50, enable: oneOf(&conditions.auth, true)},
	"proxy":       {percent: 30, enable: oneOf(&conditions.proxy, true)},
	"etcd-leader": {percent: 50, enable: oneOf(&conditions.etcdLeader, true), needs: needsComparison},
	"previous":    {percent: 50, enable: oneOf(&conditions.previous, true), needs: needsPreviousRelease},
	"slow-free":   {percent: 65, enable: oneOf(&conditions.freeTime, 3*time.Second)},
	"cpu":         {percent: 30, enable: oneOf(&conditions.millicores, 300, 500), needs: createCPUGroup},
	"distance": {
		percent: 65,
		enable:  oneOf(&conditions.roundTrip, 20*time.Millisecond, 80*time.Millisecond, 100*time.Millisecond),
		needs:   needsTapDevice,
	},
}

func oneOf[T any](field *T, values ...T) func() any {
	return func() any {
		*field = draw(seeded("value", values), values...)
		return *field
	}
}

func needsComparison() error {
	if !isTrial() {
		return errors.New("it needs -compare; with -etcd, the products lead in turn")
	}
	return nil
}

func needsPreviousRelease() error {
	if *previousDir == "" {
		return errors.New("it needs -previous")
	}
	return nil
}

func needsTapDevice() error {
	_, err := os.Stat(tunDevice)
	return err
}

func conditionNames() []string { return slices.Sorted(maps.Keys(knownConditions)) }

// drawConditions returns a description. Each condition has its own generator, so leaving one out changes no other.
func drawConditions() string {
	var enabled []string
	for _, name := range conditionNames() {
		c := knownConditions[name]
		isRequired := slices.Contains(splitList(*requiredConditions), name)
		isDrawn := slices.Contains(splitList(*drawnConditions), name) && seeded("condition", name).Intn(100) < c.percent
		if !isRequired && !isDrawn {
			continue
		}

		var err error
		if c.needs != nil {
			err = c.needs()
		}

		switch {
		case err == nil:
			enabled = append(enabled, strings.TrimSuffix(fmt.Sprint(name, "=", c.enable()), "=true"))
		case isRequired:
			must(fmt.Errorf("-with %s: %w", name, err))
		default:
			say("condition %s is left out: %v", name, err)
		}
	}
	return fmt.Sprint(enabled)
}
