package main

// The clients that read, write and watch keys. Every value is unique, and each member has a watcher.

import (
	"context"
	"fmt"
	"math/rand"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	keyPrefix  = "k"
	keyCount   = 6
	quietPause = 1500 * time.Millisecond
)

type operation struct {
	kind, key, value, expected string
	via                        *member
	viaEtcd                    bool
	call, done                 time.Duration
	revision                   int64
	read                       map[string]keyState
	wrote                      bool
	err                        error
}

func (op operation) String() string {
	return fmt.Sprintf("%s %s=%.20s through %v from %s to %s (revision %d, read %v, error %v)",
		op.kind, op.key, op.value, op.via, clock(op.call), clock(op.done), op.revision, op.read, op.err)
}

// The zero value stands for a key that does not exist.
type keyState struct {
	value                      string
	created, modified, version int64
}

func stateOf(kv *mvccpb.KeyValue) keyState {
	return keyState{value: string(kv.Value), created: kv.CreateRevision, modified: kv.ModRevision, version: kv.Version}
}

// One revision.
type event struct {
	keyState
	key  string
	seen time.Duration
}

var (
	clients  sync.WaitGroup
	stopping atomic.Bool
	busy     atomic.Bool // whether the clients pause for -pause instead of quietPause
	serial   atomic.Int64

	lock       sync.Mutex
	operations []operation
	events     = map[int64]event{}
	watched    = map[*member]int64{}
)

func unique() string {
	return fmt.Sprint("v", serial.Add(1), strings.Repeat(".", rand.Intn(*padding+1)))
}

func locked(f func()) { lock.Lock(); defer lock.Unlock(); f() }

// completeUntil returns the revision up to which all events are known.
func completeUntil() (revision int64) {
	locked(func() {
		for revision = 1; events[revision+1].key != ""; revision++ {
		}
	})
	return
}

func startClients() {
	for slot := range 3 * *size {
		clients.Go(func() { useKeys(slot) })
	}
	for range 4 {
		clients.Go(useShortLeases)
	}
	go watchAnyMember()
}

// stopClients waits for the requests in flight. The history lacks them until then, although they may have changed keys.
func stopClients() {
	stopping.Store(true)
	clients.Wait()
}

// useKeys stays with one member, so that a fault of another does not slow it. Every third client only reads.
func useKeys(slot int) {
	kinds := []string{"put", "put", "put", "put", "swap", "swap", "delete", "get", "get"}
	if slot%3 == 0 {
		kinds = []string{"get", "get", "get", "list", "serializable"}
	}

	for last := map[string]string{}; !stopping.Load(); {
		all := members()
		m, key := all[slot/3%len(all)], fmt.Sprint(keyPrefix, rand.Intn(keyCount))
		op := operation{kind: pick(kinds...), key: key, expected: last[key], via: m, viaEtcd: m.runsEtcd.Load(), call: now()}
		if op.kind == "swap" && op.expected == "" {
			continue
		}

		op.err = op.perform(within(pick(300*time.Millisecond, time.Second, 8*time.Second)))
		op.done, last[key] = now(), op.value
		locked(func() { operations = append(operations, op) })

		if busy.Load() {
			nap(*busyPause)
		} else {
			nap(quietPause)
		}
	}
}

func (op *operation) perform(c context.Context) error {
	client := op.via.appClient()
	switch op.kind {
	case "put":
		op.value = unique()
		if *sabotage && rand.Intn(200) == 0 {
			client.Put(c, op.key, op.value)
		}
		r, err := client.Put(c, op.key, op.value)
		if err == nil {
			op.revision, op.wrote = r.Header.Revision, true
		}
		return err

	case "swap":
		op.value = unique()
		r, err := client.Txn(c).If(clientv3.Compare(clientv3.Value(op.key), "=", op.expected)).
			Then(clientv3.OpPut(op.key, op.value)).Else(clientv3.OpGet(op.key)).Commit()
		if err == nil {
			if op.revision, op.wrote = r.Header.Revision, r.Succeeded; !op.wrote {
				op.noteRead(r.Responses[0].GetResponseRange().Kvs)
			}
		}
		return err

	case "delete":
		r, err := client.Delete(c, op.key)
		if err == nil {
			op.revision, op.wrote = r.Header.Revision, r.Deleted > 0
		}
		return err
	}

	key, options := op.key, []clientv3.OpOption{}
	if op.kind == "list" {
		key, options = keyPrefix, append(options, clientv3.WithPrefix())
	}
	if op.kind == "serializable" || *serializable {
		options = append(options, clientv3.WithSerializable())
	}
	r, err := client.Get(c, key, options...)
	if err == nil {
		op.noteRead(r.Kvs)
		op.revision, op.value = r.Header.Revision, op.read[op.key].value
	}
	return err
}

func (op *operation) noteRead(kvs []*mvccpb.KeyValue) {
	op.read = map[string]keyState{}
	for _, kv := range kvs {
		op.read[string(kv.Key)] = stateOf(kv)
	}
}

func watch(m *member) {
	for last := int64(1); !m.gone.Load(); time.Sleep(200 * time.Millisecond) {
		last = watchAfter(context.Background(), m, m.client, last, func(revision int64) { watched[m] = revision })
	}
}

// watchAnyMember keeps resuming a watch on another member, which may be ahead or behind.
func watchAnyMember() {
	for last := int64(1); ; nap(3 * time.Second) {
		m := anyMember()
		last = watchAfter(within(time.Second), m, m.appClient(), last, func(int64) {})
	}
}

// watchAfter records events until the watch ends, and returns the last revision. It holds lock while it calls received.
func watchAfter(parent context.Context, m *member, client *clientv3.Client, last int64, received func(revision int64)) int64 {
	c, cancel := context.WithCancel(parent)
	defer cancel()

	// A stream of its own keeps this watch from disturbing another one.
	watcher := clientv3.NewWatcher(client)
	defer watcher.Close()

	for r := range watcher.Watch(c, "\x00", clientv3.WithRange(largePrefix), clientv3.WithRev(last+1), clientv3.WithProgressNotify()) {
		if r.CompactRevision > 0 {
			last = r.CompactRevision - 1
		} else if r.IsProgressNotify() && r.Header.Revision != last {
			violation("watch progress", "%v (%s) reports revision %d after event %d", m, m.product(), r.Header.Revision, last)
		}

		for _, e := range r.Events {
			if *sabotage && rand.Intn(500) == 0 {
				continue
			}
			if count("watch events"); e.Kv.ModRevision != last+1 {
				violation("watch order", "%v (%s) sent revision %d after %d", m, m.product(), e.Kv.ModRevision, last)
			}
			last = e.Kv.ModRevision
			locked(func() { noteEvent(m, e); received(last) })
		}
	}
	return last
}

func noteEvent(m *member, e *clientv3.Event) {
	got, revision := event{key: string(e.Kv.Key), seen: now()}, e.Kv.ModRevision
	if e.Type == clientv3.EventTypePut {
		got.keyState = stateOf(e.Kv)
	} else if l := leases[got.key]; l != nil {
		l.noteEnd()
	}

	if known, ok := events[revision]; !ok {
		events[revision] = got
	} else if known.key != got.key || known.keyState != got.keyState {
		violation("two histories", "revision %d is %v on %v, and %v elsewhere", revision, got, m, known)
	}
}

// drain waits until all leases have expired, and every watcher has seen that.
func drain() {
	for _, m := range members() {
		until(fmt.Sprint("the leases and the watcher of ", m), func() error {
			r, err := m.client.Get(within(2*time.Second), leasePrefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
			locked(func() {
				if err == nil && (r.Count > 0 || watched[m] < r.Header.Revision) {
					err = fmt.Errorf("%d leased keys, watcher at %d of %d", r.Count, watched[m], r.Header.Revision)
				}
			})
			return err
		})
	}
}
