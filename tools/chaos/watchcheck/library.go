package main

// Watchers of etcd's Go client, which joins fragments and resumes after a broken stream.

import (
	"context"
	"math/rand/v2"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

func watchWithLibrary(load context.Context, client *clientv3.Client, model *history, r *rand.Rand) {
	w := newWatcher(model, "Go client", anyRange(r), r)
	if w.start == 0 {
		w.start = model.head() + 1
	}

	options := []clientv3.OpOption{clientv3.WithRange(w.keys.end), clientv3.WithRev(w.start)}
	add := func(isSet bool, option clientv3.OpOption) {
		if isSet {
			options = append(options, option)
		}
	}
	add(w.prevKV, clientv3.WithPrevKV())
	add(w.noPut, clientv3.WithFilterPut())
	add(w.noDelete, clientv3.WithFilterDelete())
	add(w.fragment, clientv3.WithFragment())
	add(w.progressNotify, clientv3.WithProgressNotify())

	ctx, cancel := context.WithTimeout(load, between(r, 100*time.Millisecond, 15*time.Second))
	defer cancel()
	for received := range client.Watch(ctx, w.keys.key, options...) {
		if received.CompactRevision == 0 && received.Err() != nil {
			count("watchers of the Go client that failed")
			break
		}
		w.receive(response{header: received.Header.GetRevision(), compactRevision: received.CompactRevision}, received.Events)
	}
	w.finish()
}
