package main

// Records when faults were active and when etcd members led, so that checks can tell what a client could expect.

import (
	"math"
	"slices"
	"sync"
	"time"
)

var began = time.Now()

func now() time.Duration { return time.Since(began) }

// clock returns the time of day, as in the members' logs.
func clock(at time.Duration) string { return began.Add(at).UTC().Format("15:04:05.000") }

type period struct{ from, to time.Duration }

func (p period) overlaps(other period) bool { return p.from <= other.to && other.from <= p.to }

type span struct {
	period
	member      *member
	product     product
	name, files string // of a fault
}

type timeline struct {
	sync.Mutex
	spans []span
}

var injected, etcdLeaders timeline

// begin adds a span that lasts until the first call of end.
func (t *timeline) begin(s span) (end func()) {
	t.Lock()
	defer t.Unlock()
	index := len(t.spans)
	s.period = period{from: now(), to: math.MaxInt64}
	t.spans = append(t.spans, s)

	return sync.OnceFunc(func() {
		t.Lock()
		defer t.Unlock()
		t.spans[index].to = now()
	})
}

func (t *timeline) during(p period) []span {
	t.Lock()
	defer t.Unlock()
	return filter(t.spans, func(s span) bool { return s.overlaps(p) })
}

// etcdLeaderWasDelayed reports whether an etcd member was paused or had a disk fault while it considered itself the leader.
func etcdLeaderWasDelayed(p period) bool {
	for _, term := range etcdLeaders.during(p) {
		for _, fault := range injected.during(p) {
			if fault.member == term.member && fault.overlaps(term.period) && delaysMember(fault) {
				return true
			}
		}
	}
	return false
}

// etcdDatabaseWasDelayed reports whether m ran etcd on a slow or stalled database file.
func etcdDatabaseWasDelayed(m *member, p period) bool {
	return slices.ContainsFunc(injected.during(p), func(fault span) bool {
		return fault.member == m && fault.product == etcd && delaysDisk(fault) && fault.files != walFiles
	})
}

func delaysMember(fault span) bool { return fault.name == "pause" || delaysDisk(fault) }

func delaysDisk(fault span) bool {
	return slices.Contains([]string{"slow", "stall", "stall-cut"}, fault.name)
}

// etcdLeaderWasCutOffFrom reports whether a partition affected m, or the leader, while an etcd member led.
func etcdLeaderWasCutOffFrom(m *member, p period) bool {
	for _, term := range etcdLeaders.during(p) {
		for _, fault := range injected.during(p) {
			isPartition := fault.name == "isolate" || fault.name == "link"
			if isPartition && fault.overlaps(term.period) && (fault.member == m || fault.member == term.member) {
				return true
			}
		}
	}
	return false
}

func etcdLeaderSteppedDown(p period) bool {
	return slices.ContainsFunc(etcdLeaders.during(p), func(term span) bool { return term.to <= p.to })
}
