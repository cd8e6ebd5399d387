package main

// Heavier writes. They overwrite a few keys and compact the history, so the live data do not grow.

import (
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	mebibyte          = 1 << 20
	largeValueBytes   = 256 << 10
	coldBytes         = 12 * mebibyte
	compactEveryBytes = 4 * mebibyte
	burstBytes        = 16 * mebibyte

	// etcd sends a message for each write, and up to 512 without an acknowledgement. After these writes, a leader has
	// also compacted the entries that come next.
	smallWrites = 512 + catchUpEntries + 2*snapshotCount

	batchWriters = 8
	putsPerBatch = 100
	// This bounds the size of the databases.
	maxBatchesPerWriter = 1500

	// Keys from here on are not watched.
	largePrefix = "~"
)

var largeValue = strings.Repeat("x", largeValueBytes)

// putLarge also writes a small key, so that the watchers see every revision.
func putLarge(m *member, key string) error {
	_, err := m.client.Txn(within(5*time.Second)).Then(clientv3.OpPut(largePrefix+key, largeValue), clientv3.OpPut("probe", unique())).Commit()
	return err
}

// writeConcurrently reports whether all writes succeeded. It gives up after some errors, because members may refuse a burst.
func writeConcurrently(writers, writes int, write func(n int) error) bool {
	var active sync.WaitGroup
	var failures atomic.Int64
	givesUp := func() bool { return failures.Load() > 2*int64(writers) }

	for first := range writers {
		active.Go(func() {
			for n := first; n < writes && !givesUp(); {
				if write(n) == nil {
					n += writers
				} else {
					failures.Add(1)
				}
			}
		})
	}
	active.Wait()

	if givesUp() {
		count("bursts that ended early")
	}
	return !givesUp()
}

// writeColdData makes the database so large that a snapshot is sent and stored in several steps.
func writeColdData() {
	writeConcurrently(4, coldBytes/largeValueBytes, func(n int) error {
		until("the initial data", func() error { return putLarge(anyMember(), fmt.Sprint("cold", n)) })
		return nil
	})
}

func writeSmallBurst(via []*member) {
	writeConcurrently(16, smallWrites, func(int) error {
		_, err := pick(via...).client.Put(within(5*time.Second), "probe", unique())
		return err
	})
}

// writeLargeBurst reports whether it wrote all of burstBytes.
func writeLargeBurst(via []*member) bool {
	for range burstBytes / compactEveryBytes {
		if !writeConcurrently(4, compactEveryBytes/largeValueBytes, func(int) error { return putLarge(pick(via...), "hot") }) {
			return false
		}
		pick(via...).client.Compact(within(10*time.Second), completeUntil(), clientv3.WithCompactPhysical())
	}
	return true
}

// writeBatches sends transactions of small puts as fast as they are answered.
func writeBatches(via *member, length time.Duration) {
	end := now() + length
	var active sync.WaitGroup
	for writer := range batchWriters {
		active.Go(func() {
			for sent := 0; sent < maxBatchesPerWriter && now() < end; sent++ {
				puts := []clientv3.Op{clientv3.OpPut("probe", unique())}
				for n := range putsPerBatch {
					puts = append(puts, clientv3.OpPut(fmt.Sprint(largePrefix, writer, "/", n), ""))
				}
				if _, err := via.client.Txn(within(requestTimeout)).Then(puts...).Commit(); err == nil {
					count("batches")
				}
			}
		})
	}
	active.Wait()
}

// compactEverywhere returns when all members have deleted the history that the watchers have seen.
func compactEverywhere() {
	revision := completeUntil()
	for _, m := range members() {
		// A member that already has this compaction also answers only when it is finished.
		m.client.Compact(within(2*livenessTimeout), revision, clientv3.WithCompactPhysical())
	}
}

// shrinkDatabases defragments the databases whose free pages would hide growth.
func shrinkDatabases() {
	for _, m := range members() {
		if m.disk.usage().database > coldBytes+compactEveryBytes {
			defragment(m)
		}
	}
}
