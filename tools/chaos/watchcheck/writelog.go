package main

// Checks the model itself: each revision must have exactly the events of a write, or of the end of a lease.

import (
	"maps"
	"slices"
	"sync"
)

type writeLog struct {
	lock         sync.Mutex
	acknowledged map[int64][]operation // by revision
	unknown      [][]operation
}

func newWriteLog() *writeLog { return &writeLog{acknowledged: map[int64][]operation{}} }

func (l *writeLog) addAcknowledged(revision int64, ops []operation) {
	l.lock.Lock()
	defer l.lock.Unlock()

	if _, isTaken := l.acknowledged[revision]; isTaken {
		violation("model", "two writes have revision %d", revision)
	}
	l.acknowledged[revision] = ops
}

func (l *writeLog) addUnknown(ops []operation) {
	l.lock.Lock()
	defer l.lock.Unlock()

	l.unknown = append(l.unknown, ops)
	count("writes with an unknown outcome")
}

// explain must be called after all writers have stopped.
func (l *writeLog) explain(revisions [][]event) {
	state := store{}

	for revision := int64(firstRevision); revision < int64(len(revisions)); revision++ {
		events := revisions[revision]
		explains := func(ops []operation) bool { return slices.Equal(state.eventsOf(ops, revision), events) }

		ops, isAcknowledged := l.acknowledged[revision]
		switch {
		case isAcknowledged && !explains(ops):
			violation("model", "revision %d has %+v, but its write gives %+v", revision, events, state.eventsOf(ops, revision))
		case isAcknowledged:
			count("acknowledged writes")
		case explains(state.revocation(events[0].previous.lease)):
			count("ends of leases")
		case !slices.ContainsFunc(l.unknown, explains):
			violation("model", "no write explains revision %d: %+v", revision, events)
		}
		state.apply(events)
	}

	for revision := range l.acknowledged {
		if revision >= int64(len(revisions)) {
			violation("model", "the acknowledged revision %d has no events", revision)
		}
	}
}

// eventsOf returns the events that a transaction causes at this revision.
func (s store) eventsOf(ops []operation, revision int64) (events []event) {
	deleted := map[string]bool{}

	for _, op := range ops {
		if !op.isDelete {
			events = append(events, s.putEvent(op, revision))
			continue
		}

		for _, key := range s.keysWhere(func(key string) bool { return op.keys.contains(key) && !deleted[key] }) {
			deleted[key] = true
			tombstone := record{modified: revision, value: digestOf(nil)}
			events = append(events, event{key: key, isDelete: true, current: tombstone, previous: s[key]})
		}
	}
	return events
}

func (s store) putEvent(put operation, revision int64) event {
	previous, exists := s[put.keys.key]
	current := record{created: revision, modified: revision, version: previous.version + 1, lease: int64(put.lease), value: digestOf(put.value)}
	if exists {
		current.created = previous.created
	}
	return event{key: put.keys.key, current: current, previous: previous}
}

// revocation returns the deletions that the end of a lease makes.
func (s store) revocation(lease int64) (ops []operation) {
	for _, key := range s.keysWhere(func(key string) bool { return lease != 0 && s[key].lease == lease }) {
		ops = append(ops, operation{keys: keyRange{key: key}, isDelete: true})
	}
	return ops
}

func (s store) keysWhere(wanted func(key string) bool) []string {
	keys := slices.DeleteFunc(slices.Collect(maps.Keys(s)), func(key string) bool { return !wanted(key) })
	slices.Sort(keys)
	return keys
}
