package main

// Compares routine work on retcd and on etcd. Both clusters run at the same time, so a busy machine affects both.
//
// A seed with one of these differences is repeated:
//
//   - A task causes more elections than on etcd.
//   - A task or a request fails, or a renewed lease is lost, but not on etcd. Requests get 5 seconds.
//   - The median latency through a member exceeds 1.5 times etcd's by 50 ms.
//   - The slowest request through a member takes 2 seconds longer than etcd's.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"text/tabwriter"
	"time"
)

const (
	// A difference counts only if it occurs in this many consecutive runs of a seed.
	runsToConfirm = 3
	// A median may exceed etcd's by half, and by this margin.
	medianMargin = 50 * time.Millisecond
	// The slowest request may exceed etcd's by this margin.
	slowestMargin = 2 * time.Second
)

// compareWithEtcd tries consecutive seeds, and exits.
func compareWithEtcd(c context.Context) {
	compared := 0
	for start := time.Now(); time.Since(start) < *duration && mayContinue(); *seed++ {
		repeated, err := repeatedDifferences(c)
		if err != nil {
			say("seed %d is not compared: %v", *seed, err)
			count("seeds not compared")
		} else {
			compared = count("seeds compared")
		}

		if len(repeated) > 0 {
			violation(fmt.Sprint("worse than etcd with -seed ", *seed), "%s", strings.Join(repeated, "; "))
		}
	}
	*seed--

	if compared == 0 && !failed() {
		must(errors.New("no seed was compared"))
	}
	exitWithSummary()
}

func repeatedDifferences(c context.Context) (repeated []string, err error) {
	for run := 1; run <= runsToConfirm; run++ {
		ours, theirs, err := runBothSides(c, filepath.Join(*outDir, fmt.Sprint(*seed, "-", run)))
		if err != nil {
			return nil, err
		}
		say("seed %d, run %d, conditions %s", *seed, run, ours.Conditions)
		printSideBySide(ours, theirs)

		repeated = filter(differences(ours, theirs), func(d string) bool { return run == 1 || slices.Contains(repeated, d) })
		if len(repeated) == 0 {
			break
		}
		say("differences in every run so far: %q", repeated)
	}
	return repeated, nil
}

func runBothSides(c context.Context, dir string) (ours, theirs trialResult, err error) {
	var ourError, theirError error
	var active sync.WaitGroup
	active.Go(func() { ours, ourError = runSide(c, retcd, dir) })
	active.Go(func() { theirs, theirError = runSide(c, etcd, dir) })
	active.Wait()

	must(c.Err())
	return ours, theirs, errors.Join(ourError, theirError)
}

func runSide(c context.Context, side product, parent string) (result trialResult, err error) {
	dir := filepath.Join(parent, string(side))
	must(os.RemoveAll(dir))
	must(os.MkdirAll(dir, 0o755))
	log, err := os.Create(filepath.Join(dir, "test.log"))
	must(err)
	defer log.Close()

	// Some of the settings that -vary draws transfer leadership on purpose.
	status := runInNamespaces(c, log, "-trial", string(side), "-seed", fmt.Sprint(*seed), "-out", dir, "-vary=false")
	if side == retcd && status != 0 && c.Err() == nil {
		violation("failed run", "see %s", log.Name())
	}

	text, err := os.ReadFile(filepath.Join(dir, resultFile))
	if err != nil {
		return result, fmt.Errorf("%s did not finish; see %s", side, log.Name())
	}
	err = json.Unmarshal(text, &result)
	return result, err
}

// differences names what is worse on retcd. The names contain no figures, so they are equal if a difference repeats.
func differences(ours, theirs trialResult) (found []string) {
	note := func(isWorse bool, format string, args ...any) {
		if isWorse {
			found = append(found, fmt.Sprintf(format, args...))
		}
	}

	note(ours.LostLeases > 0 && theirs.LostLeases == 0, "lost leases")
	for n, t := range ours.Tasks {
		control := theirs.Tasks[n]
		note(t.Elections > control.Elections, "%s: an election", t.Name)
		note(t.Failed && !control.Failed, "%s: the task failed", t.Name)

		for n, client := range t.Clients {
			control := control.Clients[n]
			note(client.Failed > 0 && control.Failed == 0, "%s: a %s failed", t.Name, client.Name)
			note(client.Median > control.Median*3/2+medianMargin, "%s: the median %s is slow", t.Name, client.Name)
			note(client.Slowest > control.Slowest+slowestMargin, "%s: a %s stalled", t.Name, client.Name)
		}
	}
	return found
}

func printSideBySide(ours, theirs trialResult) {
	table := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "retcd / etcd\telections\tfailed\tmedian ms\tslowest ms")

	for n, t := range ours.Tasks {
		control := theirs.Tasks[n]
		fmt.Fprintf(table, "%s\t%d / %d\t\t\t\n", t.Name, t.Elections, control.Elections)

		for n, client := range t.Clients {
			control := control.Clients[n]
			fmt.Fprintf(table, "  %s\t\t%d / %d\t%d / %d\t%d / %d\n", client.Name, client.Failed, control.Failed,
				client.Median.Milliseconds(), control.Median.Milliseconds(),
				client.Slowest.Milliseconds(), control.Slowest.Milliseconds())
		}
	}

	table.Flush()
	fmt.Printf("lost leases: %d / %d\n", ours.LostLeases, theirs.LostLeases)
}
