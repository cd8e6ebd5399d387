package main

// The output of a run.

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
)

var (
	countsLock sync.Mutex
	counts     = map[string]int{}
	hasFailed  atomic.Bool
)

func must(err error) {
	if err != nil {
		fmt.Println("could not run:", err)
		os.Exit(2)
	}
}

func say(format string, args ...any) {
	fmt.Println(clock(now()), fmt.Sprintf(format, args...))
}

func count(name string) int {
	countsLock.Lock()
	defer countsLock.Unlock()
	counts[name]++
	return counts[name]
}

func failed() bool { return hasFailed.Load() }

func violation(kind, format string, args ...any) {
	hasFailed.Store(true)
	if count("VIOLATION "+kind) <= 3 {
		say("VIOLATION %s: %s", kind, fmt.Sprintf(format, args...))
	}
}

// exempt reports a violation that etcd's own behaviour explains:
//
//   - An early expiry, if an etcd member stopped leading between 7 seconds before the renewal and the expiry. A replaced etcd
//     leader can still renew and revoke leases.
//   - The expiry of a renewed lease, if an etcd leader was paused or had a disk fault other than the 30 ms fsyncs of a batch
//     episode. Renewals wait for its disk, while the lease timers keep running.
//   - The same, if the stream goes to an etcd member whose database file is slow or stalled. It forwards no renewal while it
//     commits its database.
//   - A failed write that takes effect late, if it went through an etcd member, or an etcd member stopped leading meanwhile.
//     etcd keeps proposals until it has a leader.
//   - The same, if the member was partitioned from an etcd leader. That leader keeps its peer streams open, so TCP delivers the
//     proposal when the partition ends.
func exempt(kind, reason string) {
	if name := fmt.Sprintf("exempt %s: %s", kind, reason); count(name) == 1 {
		say("%s", name)
	}
}

func exitWithSummary() {
	countsLock.Lock()
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		fmt.Printf("%8d %s\n", counts[name], name)
	}

	if failed() {
		fmt.Printf("BAD: see the violations above (-seed %d)\n", *seed)
		os.Exit(1)
	}
	fmt.Println("good: no violation")
	os.Exit(0)
}
