package main

// The output of a run.

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"sync"
	"time"
)

const (
	violationsShown = 3 // of each kind

	fragments = "fragments"
	overflows = "inbox overflows, at least"
)

var (
	countsLock sync.Mutex
	counts     = map[string]int{fragments: 0, overflows: 0}
	violations int
)

func must(err error) {
	if err != nil {
		fmt.Println("could not run:", err)
		os.Exit(2)
	}
}

func count(name string) { countBy(name, 1) }

func countBy(name string, n int) {
	countsLock.Lock()
	defer countsLock.Unlock()
	counts[name] += n
}

func violation(kind, format string, args ...any) {
	countsLock.Lock()
	defer countsLock.Unlock()

	violations++
	counts["VIOLATION "+kind]++
	if counts["VIOLATION "+kind] <= violationsShown {
		fmt.Printf("%s VIOLATION %s: %.1000s\n", time.Now().Format("15:04:05.000"), kind, fmt.Sprintf(format, args...))
	}
}

// exempt returns whether to accept a known fault of upstream etcd, and counts it if so. main.go lists these faults.
func exempt(fault string) bool {
	if *upstream {
		count("exempt: " + fault)
	}
	return *upstream
}

// exitWithSummary also fails a run that did not reach the code for fragments and overflows.
func exitWithSummary() {
	countsLock.Lock()
	for _, name := range slices.Sorted(maps.Keys(counts)) {
		fmt.Printf("%9d %s\n", counts[name], name)
	}

	switch {
	case violations > 0:
		fmt.Printf("BAD: see the violations above, and the logs in %s (-seed %d)\n", *outDir, *seed)
		os.Exit(1)
	case counts[fragments] == 0 || (counts[overflows] == 0 && !*upstream):
		fmt.Println("INCOMPLETE: no violation, but a run needs fragments and inbox overflows; raise -time")
		os.Exit(1)
	}
	fmt.Println("good: no violation")
	os.Exit(0)
}
