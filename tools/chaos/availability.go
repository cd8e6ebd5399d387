package main

// Checks that a healthy quorum accepts writes while a fault of the leader lasts.

import (
	"fmt"
	"syscall"
	"time"
)

// A fault lasts for as long as the function `during` runs.
type lastingFault struct {
	name   string
	inject func(victim *member, during func())
}

var lastingFaults = []lastingFault{
	{name: "is down", inject: func(victim *member, during func()) {
		victim.down(syscall.SIGKILL, during)
	}},
	{name: "is paused", inject: func(victim *member, during func()) {
		victim.signal(syscall.SIGSTOP)
		during()
		victim.signal(syscall.SIGCONT)
	}},
	{name: "is partitioned", inject: func(victim *member, during func()) {
		setLinks(victim, false)
		during()
		setLinks(victim, true)
	}},
	{name: "has a stalled disk", inject: func(victim *member, during func()) {
		victim.disk.with(func() { victim.disk.stalled[""]++ })
		during()
		victim.disk.with(func() { victim.disk.stalled[""]-- })
	}},
}

func setLinks(m *member, works bool) {
	for _, other := range members() {
		m.link(other, works)
		other.link(m, works)
	}
}

func checkAvailability() {
	for _, fault := range lastingFaults {
		victim := leader()
		situation := fmt.Sprint("while ", victim, " ", fault.name)

		fault.inject(victim, func() {
			start := time.Now()
			for _, m := range members() {
				if m != victim && !acceptsWrite(m, start.Add(*maxOutage)) {
					violation("availability", "%v accepted no write for %v %s", m, *maxOutage, situation)
					return
				}
			}
			say("writes succeeded after %.1f s %s", time.Since(start).Seconds(), situation)
		})

		if failed() {
			return
		}
		settle()
	}
}

func acceptsWrite(m *member, deadline time.Time) bool {
	for ; time.Now().Before(deadline); time.Sleep(100 * time.Millisecond) {
		if _, err := m.client.Put(within(2*time.Second), "probe", unique()); err == nil {
			return true
		}
	}
	return false
}
