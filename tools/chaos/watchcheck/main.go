// Checks random watchers against a model of the store's history, under load and faults. `cargo xtask watch-check` runs it
// in network and process namespaces of its own. See docs/develop/testing.md.
//
// The model holds every event and previous value, and is itself checked against the acknowledged writes. The watchers have
// overlapping ranges, old and future start revisions, filters, prev_kv and fragments. Some read slowly, reuse watch IDs, or
// share a stream with 700 others. At the end, every watcher must catch up without a further request.
//
// The two members with faults have a memory limit of 64 MiB, so that bursts of large transactions overflow the inbox in which
// events wait for delivery. A run without fragments or overflows fails as INCOMPLETE. No metric counts overflows. The summary
// counts how often an up-to-date watcher with a nearly empty queue had to read history, and subtracts the installed snapshots,
// which are the only other cause.
//
// etcd sends events and the confirmations of creations and cancellations from separate queues, so it passes only with
// -upstream. That flag keeps a watcher from receiving the events of an earlier one with the same ID. It also counts these
// cases as exempt, which retcd is never allowed:
//
//   - A progress notification before the older events of a new watcher.
//   - A header revision ahead of events that are still to come.
//   - Events without prev_kv, in the first response or after a request to cancel.
//   - Events from before the revision in the confirmation.
//   - A repeated cancellation after a compaction, when 512 or more watchers lag.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"sync"
	"time"
)

var (
	binDir   = flag.String("bin", "", "directory with the etcd binary")
	outDir   = flag.String("out", "watch-check-logs", "directory for the members' logs")
	upstream = flag.Bool("upstream", false, "the binary is upstream etcd: exempt its known faults, and expect no inbox overflow")
	seed     = flag.Uint64("seed", 0, "selects the writes, watchers and faults; 0 draws a seed")
	duration = flag.Duration("time", time.Minute, "how long clients write")
	rate     = flag.Int("rate", 5000, "most writes per second, apart from bursts")
	large    = flag.Int("large", 10, "values of 2 to 256 kB per thousand values")
	streams  = flag.Int("streams", 12, "number of gRPC streams with changing watchers")
	faults   = flag.Bool("faults", true, "pause, kill and defragment members")
)

const (
	writers = 16
	// The number of watchers of each of two Go clients.
	libraryWatchers = 8
	// What must happen eventually gets this long, even on a busy machine.
	livenessTimeout = 100 * time.Second
)

func main() {
	flag.Parse()
	must(checkFlags())
	if *seed == 0 {
		*seed = 1 + rand.Uint64N(1e9)
	}
	fmt.Println("seed", *seed)

	c := startCluster()
	model := newHistory()
	go model.follow(c.steady().client)
	for _, m := range c.members {
		go m.countFallbacks()
	}

	load, stop := context.WithTimeout(context.Background(), *duration)
	defer stop()
	writes := newWriteLog()
	writing := startWriters(load, c, model, writes)
	watching := startWatchers(load, c, model)

	writing.Wait()
	model.seal(c.finalRevision())
	watching.Wait()
	verifications.Wait()
	writes.explain(model.revisions())

	c.stop()
	countBy("revisions", int(model.head()-1))
	countBy("revisions per second", int(float64(model.head()-1)/duration.Seconds()))
	exitWithSummary()
}

func checkFlags() error {
	switch {
	case flag.NArg() > 0:
		return fmt.Errorf("unexpected argument %q; -help lists the flags", flag.Arg(0))
	case *duration <= 0 || *rate <= 0 || *streams <= 0:
		return errors.New("-time, -rate and -streams must be positive")
	case *large < 0 || *large > 1000:
		return errors.New("-large must be between 0 and 1000")
	case os.Getpid() != 1:
		return errors.New("the members need namespaces of their own; use `cargo xtask watch-check`")
	}
	return nil
}

// startWriters starts everything that changes the store or the cluster.
func startWriters(load context.Context, c *cluster, model *history, writes *writeLog) *sync.WaitGroup {
	var running sync.WaitGroup
	anyMember := connect(c.members...)

	for n := range writers {
		w := newWriter(c.steady().client, writes, seeded("writer", n))
		if n%4 == 0 {
			w.client = anyMember
		}
		running.Go(func() { w.writeSteadily(load, writers*time.Second/time.Duration(*rate)) })
	}
	running.Go(func() { flood(load, c.steady().client, writes) })
	running.Go(func() { model.compactRandomly(load, c.steady().client) })
	if *faults {
		running.Go(func() { c.injectFaults(load) })
	}
	return &running
}

func startWatchers(load context.Context, c *cluster, model *history) *sync.WaitGroup {
	var running sync.WaitGroup
	repeat := func(watch func()) {
		running.Go(func() {
			for load.Err() == nil {
				watch()
			}
		})
	}

	for n := range *streams {
		r, m := seeded("stream", n), c.members[n%len(c.members)]
		repeat(func() { runStream(load, m, model, r) })
	}
	for n, members := range [][]*member{c.members, c.members[len(c.members)-1:]} {
		client := connect(members...)
		for k := range libraryWatchers {
			r := seeded("library", n, k)
			repeat(func() { watchWithLibrary(load, client, model, r) })
		}
	}
	return &running
}
