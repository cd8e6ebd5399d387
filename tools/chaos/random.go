package main

// Conditions, placements, faults and settings follow from the seed. The clients' choices do not, because they depend on timing anyway.

import (
	"fmt"
	"hash/fnv"
	"math/rand"
	"slices"
	"time"
)

// seeded returns a generator that depends only on the seed and the label.
func seeded(label ...any) *rand.Rand {
	hash := fnv.New64a()
	fmt.Fprintln(hash, *seed, label)
	return rand.New(rand.NewSource(int64(hash.Sum64())))
}

func fork(r *rand.Rand) *rand.Rand { return rand.New(rand.NewSource(r.Int63())) }

func draw[T any](r *rand.Rand, all ...T) T { return all[r.Intn(len(all))] }

func upTo(r *rand.Rand, most time.Duration) time.Duration {
	return time.Duration(r.Int63n(int64(most)))
}

func shuffled[T any](r *rand.Rand, all []T) []T {
	all = slices.Clone(all)
	r.Shuffle(len(all), func(a, b int) { all[a], all[b] = all[b], all[a] })
	return all
}

// inTurn returns the nth element of a random sequence that repeats none before all have occurred.
func inTurn[T any](label string, n int, all []T) T {
	return shuffled(seeded(label, n/len(all)), all)[n%len(all)]
}

func pick[T any](all ...T) T { return all[rand.Intn(len(all))] }

func nap(most time.Duration) { time.Sleep(time.Duration(rand.Int63n(int64(most)))) }
