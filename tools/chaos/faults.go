package main

// The faults. An episode decides whom they affect, and for how long.

import (
	"fmt"
	"maps"
	"math/rand"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

type fault struct {
	name   string
	victim *member
	random *rand.Rand
	files  string        // the suffix of the files that stall or are slow
	delay  time.Duration // of each fsync on a slow disk
	hold   func()        // the fault lasts while this runs
}

const (
	allFiles     = ""
	walFiles     = ".wal"
	databaseFile = "/db"
)

var stallableFiles = []string{allFiles, walFiles, databaseFile}

// These faults may overlap.
var faults = map[string]func(fault){
	"stall": func(f fault) { f.victim.disk.stall(f.files, f.hold) },
	"stall-cut": func(f fault) {
		f.victim.disk.stall(f.files, func() { f.hold(); powerCut(f.victim, f.random, func() {}) })
	},
	"slow": func(f fault) { f.victim.disk.slow(f.files, f.delay, f.hold) },
	"cut":  func(f fault) { powerCut(f.victim, f.random, func() {}) },
	"cut-all": func(f fault) {
		var all sync.WaitGroup
		for _, m := range members() {
			r := fork(f.random)
			all.Go(func() { powerCut(m, r, func() {}) })
		}
		all.Wait()
	},
	"damage": func(f fault) { powerCut(f.victim, f.random, func() { damage(f.victim, f.random) }) },
	"kill":   func(f fault) { f.victim.kill(draw(f.random, func() {}, f.hold)) },
	"term":   func(f fault) { f.victim.stop(5*time.Second, func() {}) },
	"pause": func(f fault) {
		f.victim.signal(syscall.SIGSTOP)
		f.hold()
		f.victim.signal(syscall.SIGCONT)
	},
	"isolate":  func(f fault) { partition(f, members()...) },
	"link":     func(f fault) { partition(f, draw(f.random, without(members(), f.victim)...)) },
	"throttle": func(f fault) { f.victim.throttle(f.hold) },
	"reset":    func(f fault) { f.victim.resetPeerConnections(); f.hold() },
	"move": func(f fault) {
		leader().client.MoveLeader(within(2*time.Second), draw(f.random, members()...).id.Load())
	},
	"defrag":  func(f fault) { maintenance(f.victim).Defragment(within(3*time.Second), &pb.DefragmentRequest{}) },
	"replace": func(f fault) { replaceRunning(f.victim) },
}

// These faults are injected only while the other members are a healthy quorum.
var minorityFaults = map[string]func(fault){
	// Unlike "slow", this excuses no lost lease.
	"busy-disk": func(f fault) { f.victim.disk.slow(databaseFile, 30*time.Millisecond, f.hold) },

	"down": func(f fault) { f.victim.kill(f.hold) },
	"stop": func(f fault) {
		f.victim.stop(livenessTimeout, func() {
			if f.victim.product() == retcd && !f.victim.endedBy(syscall.SIGTERM) {
				violation("shutdown", "%v ended with %v after SIGTERM", f.victim, f.victim.lastExit.Load())
			}
			f.hold()
		})
	},
	"empty":   func(f fault) { replaceLost(f, false) },
	"restore": func(f fault) { replaceLost(f, true) },
}

func (f fault) inject() {
	description := fmt.Sprintf("%s %v (%s)", f.name, f.victim, f.victim.product())
	switch f.name {
	case "stall", "stall-cut":
		description += " *" + f.files
	case "slow":
		description += " *" + f.files + " " + f.delay.Round(time.Millisecond).String()
	}

	say("%s", description)
	count("fault " + f.name)
	end := injected.begin(span{member: f.victim, product: f.victim.product(), name: f.name, files: f.files})
	if apply, ok := faults[f.name]; ok {
		apply(f)
	} else {
		minorityFaults[f.name](f)
	}
	end()
	say("%s is over", description)
}

// injectAll keeps all faults active while hold runs.
func injectAll(all []fault, hold func()) {
	if len(all) == 0 {
		hold()
		return
	}
	first := all[0]
	first.hold = func() { injectAll(all[1:], hold) }
	first.inject()
}

func partition(f fault, others ...*member) {
	direction := draw(f.random, "in", "out", "both", "both")
	set := func(works bool) {
		for _, other := range others {
			f.victim.link(other, works || direction == "in")
			other.link(f.victim, works || direction == "out")
		}
	}

	set(false)
	f.hold()
	set(true)
}

func powerCut(m *member, r *rand.Rand, then func()) {
	m.kill(func() {
		m.disk.offline(func() { m.disk.root.lose(draw(r, 0, 0, 0.5)); then() })
		time.Sleep(upTo(r, 3*time.Second))
	})
}

func damage(m *member, r *rand.Rand) {
	dir := m.disk.root.find("data", "member")
	db, wal := dir.find("snap", "db"), dir.find("wal")
	if db == nil || wal == nil || len(db.pages) < 8 {
		return
	}
	delete(dir.children, "repairs") // the limit of three repairs a day
	m.wasDamaged.Store(true)

	kind := draw(r, "db bits", "db deleted", "wal bit", "wal bit")
	say("damage to %v: %s", m, kind)
	switch kind {
	case "db bits":
		for range 10 {
			db.flipBit(pick(slices.Collect(maps.Keys(db.pages))...))
		}
	case "db deleted":
		delete(dir.find("snap").children, "db")
	case "wal bit":
		for name, segment := range wal.children {
			if strings.HasSuffix(name, ".wal") && len(segment.pages) > 3 {
				segment.flipBit(1 + rand.Int63n(int64(len(segment.pages)-3)))
			}
		}
	}
	m.disk.root.commitNames()
}
