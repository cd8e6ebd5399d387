package main

// The model: the events of every revision. They come from one watch, and writelog.go checks them against the writes.

import (
	"bytes"
	"context"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The revision of the first write.
const firstRevision = 2

var hashSeed = maphash.MakeSeed()

// A value is kept as its size and hash.
type digest struct {
	size int
	hash uint64
}

func digestOf(value []byte) digest {
	return digest{size: len(value), hash: maphash.Bytes(hashSeed, value)}
}

// One version of a key. The zero value stands for none.
type record struct {
	created, modified, version, lease int64
	value                             digest
}

func recordOf(kv *mvccpb.KeyValue) record {
	if kv == nil {
		return record{}
	}
	return record{created: kv.CreateRevision, modified: kv.ModRevision, version: kv.Version, lease: kv.Lease, value: digestOf(kv.Value)}
}

type event struct {
	key               string
	isDelete          bool
	current, previous record
}

func (e event) revision() int64 { return e.current.modified }

func eventOf(e *mvccpb.Event) event {
	if e.PrevKv != nil && !bytes.Equal(e.PrevKv.Key, e.Kv.Key) {
		violation("prev_kv", "the event of %q has the previous value of %q", e.Kv.Key, e.PrevKv.Key)
	}
	return event{key: string(e.Kv.Key), isDelete: e.Type == mvccpb.Event_DELETE, current: recordOf(e.Kv), previous: recordOf(e.PrevKv)}
}

// The keys that exist at some revision.
type store map[string]record

func (s store) apply(events []event) {
	for _, e := range events {
		if e.isDelete {
			delete(s, e.key)
		} else {
			s[e.key] = e.current
		}
	}
}

type history struct {
	lock   sync.RWMutex
	events [][]event // by revision

	// The revisions of all compactions that were requested, and the highest of them.
	compactions   sync.Map
	compactedUpTo atomic.Int64

	// The last revision of the run, which is set before sealed is closed.
	final  int64
	sealed chan struct{}
}

func newHistory() *history {
	return &history{events: make([][]event, firstRevision), sealed: make(chan struct{})}
}

func (h *history) revisions() [][]event {
	h.lock.RLock()
	defer h.lock.RUnlock()
	return h.events
}

func (h *history) head() int64 { return int64(len(h.revisions()) - 1) }

// follow records all events, and computes their previous values itself.
func (h *history) follow(client *clientv3.Client) {
	state := store{}

	for response := range client.Watch(context.Background(), "", clientv3.WithPrefix(), clientv3.WithRev(firstRevision)) {
		for rest := response.Events; len(rest) > 0; {
			revision := rest[0].Kv.ModRevision
			if revision != h.head()+1 {
				violation("model", "the watch of all keys got revision %d after %d", revision, h.head())
				exitWithSummary()
			}

			var events []event
			for ; len(rest) > 0 && rest[0].Kv.ModRevision == revision; rest = rest[1:] {
				e := eventOf(rest[0])
				e.previous = state[e.key]
				events = append(events, e)
			}
			state.apply(events)

			h.lock.Lock()
			h.events = append(h.events, events)
			h.lock.Unlock()
		}
	}

	violation("model", "the watch of all keys ended at revision %d", h.head())
	exitWithSummary()
}

// seal waits for the last revision of the run, and announces it to the watchers.
func (h *history) seal(final int64) {
	await("the last events of the watch of all keys", func() bool { return h.head() >= final })
	h.final = final
	close(h.sealed)
}

// compactRandomly compacts only what the model has recorded.
func (h *history) compactRandomly(load context.Context, client *clientv3.Client) {
	r := seeded("compactions")

	for sleep(load, between(r, time.Second, 7*time.Second)) {
		kept := []int64{0, 1, r.Int64N(300), r.Int64N(3000), r.Int64N(6000)}
		revision := h.head() - kept[r.IntN(len(kept))]
		if revision <= h.compactedUpTo.Load() {
			continue
		}

		h.compactions.Store(revision, true)
		h.compactedUpTo.Store(revision)
		if _, err := client.Compact(within(requestTimeout), revision); err == nil {
			count("compactions")
		}
	}
}
