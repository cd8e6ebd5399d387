package main

// A small key space, in which writes and watchers overlap.

import (
	"fmt"
	"math/rand/v2"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// As the end of a range, this means that the range has none.
const openEnd = "\x00"

// A key and a range end, as in etcd's API.
type keyRange struct{ key, end string }

func (k keyRange) contains(key string) bool {
	if k.end == "" {
		return key == k.key
	}
	return key >= k.key && (k.end == openEnd || key < k.end)
}

func withPrefix(prefix string) keyRange {
	return keyRange{key: prefix, end: clientv3.GetPrefixRangeEnd(prefix)}
}

// randomPrefix prefers the first letters, so that some keys change often and others rarely.
func randomPrefix(r *rand.Rand) string {
	return fmt.Sprintf("/%c/", 'a'+min(r.IntN(12), r.IntN(12)))
}

func numberedKey(prefix string, n int) string { return fmt.Sprint(prefix, n) }

// randomKey sometimes returns a key at the border of a range.
func randomKey(r *rand.Rand) string {
	prefix := randomPrefix(r)
	key := numberedKey(prefix, r.IntN(40))

	switch r.IntN(20) {
	case 0:
		return key + "\x00"
	case 1:
		return key + "\xff"
	case 2:
		return prefix
	}
	return key
}

// narrowRange returns a range with at most about ten keys.
func narrowRange(r *rand.Rand) keyRange {
	key := randomKey(r)

	switch n := r.IntN(10); {
	case n < 6:
		return keyRange{key: key}
	case n < 7:
		return keyRange{key: key, end: key + "\x00"}
	}
	return withPrefix(numberedKey(randomPrefix(r), r.IntN(10)))
}

func anyRange(r *rand.Rand) keyRange {
	one, other := randomKey(r), randomKey(r)

	switch n := r.IntN(40); {
	case n < 7:
		return withPrefix(randomPrefix(r))
	case n < 12 && one != other:
		return keyRange{key: min(one, other), end: max(one, other)}
	case n == 12:
		return keyRange{key: one, end: openEnd}
	case n == 13:
		return keyRange{key: "\x00", end: openEnd}
	}
	return narrowRange(r)
}
