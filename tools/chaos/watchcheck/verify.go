package main

// Compares the responses of a watcher with the model.

import (
	"fmt"
	"sync"
)

// A member with a memory limit may cancel a watcher with prev_kv if one revision has a quarter of that limit. The model
// counts only the values.
const oversizedBytes = memoryLimit / 5

var verifications sync.WaitGroup

// A broken rule. Its kind is a line of the summary.
type fault struct{ kind, detail string }

func faultf(kind, format string, args ...any) *fault {
	return &fault{kind: kind, detail: fmt.Sprintf(format, args...)}
}

// finish verifies a watcher that receives nothing more. That can take a while, because the model may lag behind it.
func (w *watcher) finish() {
	verifications.Go(func() {
		if f := w.verify(); f != nil {
			violation(f.kind, "%v %s", w, f.detail)
		}
		count("watchers")
	})
}

type verifier struct {
	*watcher
	// The first revision that no response has covered yet.
	next int64
	// Whether a response has arrived that names this watcher.
	wasAddressed bool
}

// verify returns the first fault in the watcher's responses, or nil.
func (w *watcher) verify() *fault {
	v := verifier{watcher: w, next: w.firstRevision()}

	for _, r := range w.responses {
		if r.compactRevision != 0 {
			return v.compaction(r.compactRevision)
		}
		if !eventually(func() bool { return w.model.head() >= r.header }) {
			return faultf("header", "got revision %d, which does not exist", r.header)
		}

		check := v.events
		if len(r.events) == 0 {
			check = v.progress
		}
		if f := check(r); f != nil {
			return f
		}
		v.wasAddressed = v.wasAddressed || !r.isForStream
	}
	return nil
}

// wanted returns the watcher's events in a range of revisions, which includes both ends.
func (v *verifier) wanted(from, to int64) (events []event) {
	revisions := v.model.revisions()
	for revision := from; revision <= min(to, int64(len(revisions)-1)); revision++ {
		for _, e := range revisions[revision] {
			if v.wants(e) {
				events = append(events, e)
			}
		}
	}
	return events
}

func (v *verifier) compaction(revision int64) *fault {
	if _, wasRequested := v.model.compactions.Load(revision); wasRequested && v.next < revision {
		count("watchers cancelled by a compaction")
		return nil
	}

	// retcd names the revision after the oversized one.
	eventually(func() bool { return v.model.head() >= revision-1 })
	size := 0
	for _, e := range v.wanted(max(v.next, revision-1), revision-1) {
		size += e.current.value.size + e.previous.value.size
	}
	if v.prevKV && size > oversizedBytes {
		count("watchers cancelled by the memory limit")
		return nil
	}
	return faultf("compaction", "was cancelled with compact_revision %d, and needs revision %d", revision, v.next)
}

func (v *verifier) progress(r response) *fault {
	count("progress notifications")
	if r.header < v.next-1 && v.next > v.firstRevision() {
		return faultf("progress", "got progress %d after revision %d", r.header, v.next-1)
	}

	if missing := v.wanted(v.next, r.header); len(missing) > 0 {
		if r.isForStream && !v.wasAddressed && exempt("progress from before the watcher's creation") {
			return nil
		}
		return faultf("progress", "got progress %d before %+v", r.header, missing[0])
	}
	v.next = max(v.next, r.header+1)
	return nil
}

func (v *verifier) events(r response) *fault {
	countBy("events", len(r.events))
	first, last := r.events[0].revision(), r.events[len(r.events)-1].revision()
	if last > r.header {
		return faultf("header", "got revision %d in a response with revision %d", last, r.header)
	}
	if v.start == 0 && !v.wasAddressed && first <= v.createdAt && exempt("events from before the confirmed revision") {
		v.next = first
	}

	wanted := v.wanted(v.next, last)
	for i, got := range r.events {
		if i == len(wanted) {
			return faultf("event", "got the unexpected %+v", got)
		}
		if f := v.compare(got, wanted[i], r); f != nil {
			return f
		}
	}
	if len(wanted) > len(r.events) {
		return faultf("event", "got revision %d without %+v", last, wanted[len(r.events)])
	}

	// Some clients resume after the revision in the header.
	if missing := v.wanted(last+1, r.header); len(missing) > 0 && !exempt("a header ahead of the events") {
		return faultf("header", "got revision %d before %+v", r.header, missing[0])
	}

	v.next = last + 1
	return nil
}

func (v *verifier) compare(got, want event, r response) *fault {
	if got.key != want.key || got.isDelete != want.isDelete || got.current != want.current {
		return faultf("event", "got %+v instead of %+v", got, want)
	}

	isCorrect, isAbsent := got.previous == want.previous, got.previous == record{}
	switch {
	case v.prevKV && isCorrect, !v.prevKV && isAbsent:
	case v.prevKV && isAbsent && r.compactedUpTo >= want.revision():
		count("previous values lost to a compaction")
	case v.prevKV && isAbsent && r.isAfterCancel && exempt("no prev_kv after the request to cancel"):
	case v.prevKV && isAbsent && !v.wasAddressed && exempt("no prev_kv in the first response"):
	default:
		return faultf("prev_kv", "got %+v, whose previous record is %+v", got, want.previous)
	}
	return nil
}
