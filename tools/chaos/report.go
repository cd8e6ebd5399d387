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

// exempt reports a violation that etcd's own behaviour explains. The manual lists each reason.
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
