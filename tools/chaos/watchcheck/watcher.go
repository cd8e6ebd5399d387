package main

// A watcher with random options, and the responses that it has received.

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// A complete response: events, a progress notification, or the cancellation after a compaction.
type response struct {
	events          []event
	header          int64
	compactRevision int64
	// Whether this is a progress notification for all watchers of the stream.
	isForStream bool
	// Whether the client had asked to cancel the watcher.
	isAfterCancel bool
	// The highest compaction that had been requested when the response arrived.
	compactedUpTo int64
}

type watcher struct {
	model  *history
	origin string

	keys keyRange
	// The requested start revision. With 0, the watcher starts after createdAt.
	start                                             int64
	prevKV, noPut, noDelete, fragment, progressNotify bool

	// The revision in the confirmation of the watcher, or 0 before that.
	createdAt                  int64
	isCancelling, wasCompacted bool
	// The watcher needs no further event up to this revision.
	reached   int64
	fragments []event
	responses []response
}

func newWatcher(model *history, origin string, keys keyRange, r *rand.Rand) *watcher {
	return &watcher{
		model:          model,
		origin:         origin,
		keys:           keys,
		start:          randomStart(model, r),
		prevKV:         r.IntN(2) == 0,
		noPut:          r.IntN(8) == 0,
		noDelete:       r.IntN(8) == 0,
		fragment:       r.IntN(2) == 0,
		progressNotify: r.IntN(3) == 0,
	}
}

func randomStart(model *history, r *rand.Rand) int64 {
	head, compacted := model.head(), max(model.compactedUpTo.Load(), 1)

	switch n := r.IntN(20); {
	case n < 4:
		return 0
	case n < 6:
		return compacted
	case n < 7:
		return max(1, compacted-r.Int64N(3))
	case n < 8:
		return head + r.Int64N(200)
	case n < 11:
		return max(1, head-r.Int64N(20))
	}
	return compacted + r.Int64N(max(1, head-compacted))
}

func (w *watcher) String() string {
	return fmt.Sprintf("the watcher of %q to %q from revision %d (prev_kv %v, %s)", w.keys.key, w.keys.end, w.firstRevision(), w.prevKV, w.origin)
}

func (w *watcher) firstRevision() int64 {
	if w.start == 0 {
		return w.createdAt + 1
	}
	return w.start
}

func (w *watcher) wants(e event) bool {
	isFiltered := (e.isDelete && w.noDelete) || (!e.isDelete && w.noPut)
	return w.keys.contains(e.key) && !isFiltered
}

func (w *watcher) receiveFragment(events []*mvccpb.Event) {
	count(fragments)
	if !w.fragment {
		violation("fragment", "%v did not allow fragments", w)
	}
	w.collect(events)
}

func (w *watcher) collect(events []*mvccpb.Event) {
	for _, e := range events {
		w.fragments = append(w.fragments, eventOf(e))
	}
}

// receive completes a response with its events, which include those of earlier fragments.
func (w *watcher) receive(r response, events []*mvccpb.Event) {
	if len(events) == 0 && len(w.fragments) > 0 {
		violation("fragment", "%v got another response between fragments", w)
	}

	w.collect(events)
	r.events, w.fragments = w.fragments, nil
	r.isAfterCancel, r.compactedUpTo = w.isCancelling, w.model.compactedUpTo.Load()
	w.responses = append(w.responses, r)

	w.wasCompacted = w.wasCompacted || r.compactRevision != 0
	if len(r.events) > 0 {
		w.reached = r.events[len(r.events)-1].revision()
	}
}

// lacksEvents returns whether the watcher still waits for an event of the sealed history.
func (w *watcher) lacksEvents() bool {
	revisions := w.model.revisions()

	for next := max(w.reached+1, w.firstRevision()); next <= w.model.final && !w.wasCompacted; next++ {
		if slices.ContainsFunc(revisions[next], w.wants) {
			return true
		}
		w.reached = next
	}
	return false
}
