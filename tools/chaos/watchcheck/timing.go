package main

// Waiting, and the generators that follow from the seed.

import (
	"context"
	"fmt"
	"hash/fnv"
	"math/rand/v2"
	"time"
)

const pollInterval = 50 * time.Millisecond

// seeded returns a generator that depends only on the seed and the label.
func seeded(label ...any) *rand.Rand {
	hash := fnv.New64a()
	fmt.Fprintln(hash, label...)
	return rand.New(rand.NewPCG(*seed, hash.Sum64()))
}

func between(r *rand.Rand, least, most time.Duration) time.Duration {
	return least + time.Duration(r.Int64N(int64(most-least)))
}

// sleep returns false if the context ended first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-time.After(d):
		return true
	}
}

// eventually returns whether the condition came true within the liveness timeout.
func eventually(condition func() bool) bool {
	for deadline := time.Now().Add(livenessTimeout); !condition(); time.Sleep(pollInterval) {
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}

// await ends the run unless the condition comes true within the liveness timeout.
func await(what string, condition func() bool) {
	if !eventually(condition) {
		violation("liveness", "waited in vain for %s", what)
		exitWithSummary()
	}
}

func within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	time.AfterFunc(d, cancel)
	return ctx
}
