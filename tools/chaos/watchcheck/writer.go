package main

// Random transactions of puts and deletions, some with leases.

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	requestTimeout = 5 * time.Second
	// The most bytes of values in a random transaction.
	maxTxnBytes = 1 << 20
	// The number of writes that a writer sometimes makes without a pause.
	burstWrites = 300
)

// A put of one key, or the deletion of a range.
type operation struct {
	keys     keyRange
	isDelete bool
	value    []byte // a part of the writer's noise
	lease    clientv3.LeaseID
}

// conflictsWith returns whether etcd refuses a transaction with both operations.
func (o operation) conflictsWith(other operation) bool {
	overlaps := o.keys.contains(other.keys.key) || other.keys.contains(o.keys.key)
	return overlaps && !(o.isDelete && other.isDelete)
}

func (o operation) request() clientv3.Op {
	if o.isDelete {
		return clientv3.OpDelete(o.keys.key, clientv3.WithRange(o.keys.end))
	}
	return clientv3.OpPut(o.keys.key, string(o.value), clientv3.WithLease(o.lease))
}

type writer struct {
	client *clientv3.Client
	log    *writeLog
	r      *rand.Rand
	noise  []byte
	lease  clientv3.LeaseID
}

func newWriter(client *clientv3.Client, log *writeLog, r *rand.Rand) *writer {
	noise := make([]byte, maxTxnBytes)
	for i := range noise {
		noise[i] = byte(r.Uint32())
	}
	return &writer{client: client, log: log, r: r, noise: noise}
}

func (w *writer) writeSteadily(load context.Context, interval time.Duration) {
	turns := time.NewTicker(max(interval, time.Microsecond))
	defer turns.Stop()

	for burst := 0; load.Err() == nil; {
		if burst > 0 {
			burst--
		} else if <-turns.C; w.r.IntN(400) == 0 {
			burst = burstWrites
		}

		if w.r.IntN(150) == 0 {
			w.replaceLease()
		}
		w.commit(w.randomTxn())
	}
}

// replaceLease revokes the writer's lease or leaves it to expire. The model accepts the end of a lease at any time.
func (w *writer) replaceLease() {
	if w.lease != clientv3.NoLease && w.r.IntN(3) == 0 {
		w.client.Revoke(within(requestTimeout), w.lease)
	}

	w.lease = clientv3.NoLease
	if granted, err := w.client.Grant(within(requestTimeout), 2+w.r.Int64N(3)); err == nil {
		w.lease = granted.ID
	}
}

func (w *writer) randomTxn() (ops []operation) {
	length, room := 1, maxTxnBytes
	if w.r.IntN(6) == 0 {
		length = 2 + w.r.IntN(1+w.r.IntN(60))
	}

	for range length {
		op := w.randomOperation(room)
		// etcd does not notice that an open-ended deletion overlaps a put.
		if (op.keys.end == openEnd && length > 1) || slices.ContainsFunc(ops, op.conflictsWith) {
			continue
		}
		ops, room = append(ops, op), room-len(op.value)
	}
	return ops
}

func (w *writer) randomOperation(room int) operation {
	switch n := w.r.IntN(1000); {
	case n < 1:
		return operation{keys: anyRange(w.r), isDelete: true}
	case n < 10:
		return operation{keys: narrowRange(w.r), isDelete: true}
	case n < 150:
		return operation{keys: keyRange{key: randomKey(w.r)}, isDelete: true}
	}

	size := w.r.IntN(200)
	if w.r.IntN(1000) < *large {
		size = 2000 << w.r.IntN(8)
	}
	put := operation{keys: keyRange{key: randomKey(w.r)}, value: w.randomValue(min(size, room))}
	if w.r.IntN(8) == 0 {
		put.lease = w.lease
	}
	return put
}

func (w *writer) randomValue(size int) []byte {
	return w.noise[w.r.IntN(len(w.noise)-size+1):][:size]
}

// commit sends a transaction, and logs it if it may have changed the store.
func (w *writer) commit(ops []operation) {
	var requests []clientv3.Op
	for _, op := range ops {
		requests = append(requests, op.request())
	}

	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	response, err := w.client.Txn(ctx).Then(requests...).Commit()

	switch {
	case errors.Is(err, rpctypes.ErrLeaseNotFound):
		w.lease = clientv3.NoLease
	case err != nil:
		w.log.addUnknown(ops)
	case slices.ContainsFunc(response.Responses, changedKeys):
		w.log.addAcknowledged(response.Header.Revision, ops)
	}
}

func changedKeys(response *pb.ResponseOp) bool {
	return response.GetResponsePut() != nil || response.GetResponseDeleteRange().GetDeleted() > 0
}
