package main

// Causes and detects overflows of the inbox, in which retcd's committed events wait for delivery. No metric counts them.

import (
	"context"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// Each transaction of a flood puts an empty value under this key. No other write puts it.
	markerKey = "!flood"

	floodWriters = 4
	// With their previous values, the events of one transaction are too large for one fragment.
	floodKeys       = 10
	floodValueBytes = 120_000
)

// flood overwrites the keys of one prefix with several large transactions at once, again and again.
func flood(load context.Context, client *clientv3.Client, writes *writeLog) {
	r := seeded("flood")
	var flooders []*writer
	for n := range floodWriters {
		flooders = append(flooders, newWriter(client, writes, seeded("flood", n)))
	}

	for sleep(load, between(r, time.Second, 3*time.Second)) {
		prefix := randomPrefix(r)
		var running sync.WaitGroup
		for _, w := range flooders {
			ops := []operation{{keys: keyRange{key: markerKey}}}
			for n := range floodKeys {
				ops = append(ops, operation{keys: keyRange{key: numberedKey(prefix, n)}, value: w.randomValue(floodValueBytes)})
			}
			running.Go(func() { w.commit(ops) })
		}
		running.Wait()
	}
}

// countFallbacks watches the marker key, and counts how often the watcher changes from live events to history.
//
// A live response has the revision of its event in its header, and one from history usually has a later one. The
// watcher has its own stream, whose few small events cannot fill its queue. So it reads history only after the member has
// discarded its inbox, because of an overflow or a snapshot.
func (m *member) countFallbacks() {
	client, wasLive := connect(m), false

	for {
		watchMarker(client, func(isLive bool) {
			if wasLive && !isLive {
				m.fallbacks.Add(1)
			}
			wasLive = isLive
		})
		wasLive = false
		time.Sleep(pollInterval)
	}
}

// watchMarker returns when the stream ends. The client library would hide a restart, after which it reads history too.
func watchMarker(client *clientv3.Client, received func(isLive bool)) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()

	stream, err := openWatch(ctx, client.ActiveConnection())
	if err != nil || stream.Send(createRequest(1, &watcher{keys: keyRange{key: markerKey}})) != nil {
		return
	}
	for {
		response, err := stream.Recv()
		if err != nil || response.Canceled {
			return
		}
		if len(response.Events) > 0 {
			received(response.Events[0].Kv.ModRevision == response.Header.Revision)
		}
	}
}
