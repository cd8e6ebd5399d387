// Injects random faults into a real cluster, and checks its members and what its clients saw. See docs/develop/testing.md.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand"
	"os"
	"os/signal"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"
)

var (
	retcdDir     = flag.String("bin", "", "directory with retcd's binaries; one with etcd's after a comma makes a mixed cluster")
	etcdRelease  = flag.String("etcd", "", "mix retcd members with members of this etcd release: 3.5, 3.6 or 3.7")
	releasesDir  = flag.String("releases", ".cache/etcd", "directory with a subdirectory for each etcd release")
	outDir       = flag.String("out", "chaos-logs", "directory for the members' logs")
	size         = flag.Int("members", 3, "number of members")
	seed         = flag.Int64("seed", 0, "selects the conditions, placements, faults and settings; 0 draws a seed")
	duration     = flag.Duration("time", 2*time.Minute, "how long episodes or comparisons are started")
	episodeNames = flag.String("episodes", "overlap,routine,stall,slow,single,batch", "kinds of episodes, which take turns")
	faultNames   = flag.String("faults", "stall,stall,slow,stall-cut,cut,cut-all,kill,term,pause,isolate,link,throttle,reset,move,defrag,replace,damage", "faults that overlap episodes draw from")
	maxOutage    = flag.Duration("max-outage", 30*time.Second, "how long a healthy quorum may refuse writes; 0 skips that check")
	keepGoing    = flag.Bool("keep-going", false, "start further episodes after a violation")
	extraFlags   = flag.String("flags", "", "more flags for every member")
	vary         = flag.Bool("vary", true, "draw a memory limit and other settings at each start of a retcd member")
	busyPause    = flag.Duration("pause", 150*time.Millisecond, "longest pause between a client's requests in overlap episodes")
	padding      = flag.Int("padding", 0, "values get up to this many more bytes, so that power cuts tear records")
	serializable = flag.Bool("serializable", false, "control: read without ReadIndex, which must fail the check")
	sabotage     = flag.Bool("sabotage", false, "control: clients repeat puts, drop events and revoke leases, which must fail the check")

	drawnConditions    = flag.String("draw", strings.Join(conditionNames(), ","), "conditions that the seed may draw; can be empty")
	requiredConditions = flag.String("with", "", "conditions that hold whatever the seed draws")
	previousDir        = flag.String("previous", "", "directory with the previous release of retcd, for the condition of that name")
	compares           = flag.Bool("compare", false, "inject no faults, and compare routine work with etcd under the same conditions")
	trialRole          = flag.String("trial", "", "run only one side of a comparison: retcd or etcd")
)

func main() {
	if len(os.Args) > 3 && os.Args[1] == interceptCommand {
		execIntercepted(os.Args[2], os.Args[3:])
	}

	flag.Parse()
	must(findBinaries())
	must(checkFlags())
	if *seed == 0 {
		*seed = 1 + rand.Int63n(1e9)
	}

	if isInNamespaces() {
		testCluster()
		return
	}

	running, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if *compares {
		compareWithEtcd(running)
	} else {
		os.Exit(runInNamespaces(running, os.Stdout))
	}
}

func testCluster() {
	// A second thread would mostly spin, and take CPU time from the members.
	runtime.GOMAXPROCS(1)

	description := drawConditions()
	say("seed %d, conditions %s", *seed, description)

	prepareNamespaces()
	startCluster()
	writeColdData()
	startClients()

	if isTrial() {
		runTrial(description)
	} else {
		if *maxOutage > 0 {
			failLeaders()
		}
		runEpisodes()
	}

	stopClients()
	if !failed() {
		drain()
		settle()
	}
	finish()
}

func checkFlags() error {
	if flag.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q; -help lists the flags", flag.Arg(0))
	}
	if isTrial() && product(*trialRole) != productUnderTest() {
		return errors.New("-trial must be retcd or etcd")
	}
	if (*compares || isTrial()) && *size < 3 {
		return errors.New("a comparison needs at least 3 members")
	}
	if *size < 2 || *busyPause <= 0 {
		return errors.New("-members must be at least 2, and -pause must be positive")
	}
	if _, err := os.Stat(retcd.binary()); err != nil {
		return fmt.Errorf("%w; check -bin", err)
	}
	if _, err := os.Stat(etcd.binary()); (isMixed() || *compares || isTrial()) && err != nil {
		return fmt.Errorf("%w; check -etcd, and run tools/fetch-etcd", err)
	}
	if _, err := os.Stat(previousBinary()); *previousDir != "" && err != nil {
		return fmt.Errorf("%w; check -previous", err)
	}

	return errors.Join(
		checkNames("-episodes", strings.Split(*episodeNames, ","), episodes),
		checkNames("-faults", strings.Split(*faultNames, ","), faults),
		checkNames("-draw", splitList(*drawnConditions), knownConditions),
		checkNames("-with", splitList(*requiredConditions), knownConditions),
	)
}

// splitList splits a list that may be empty.
func splitList(list string) []string {
	return strings.FieldsFunc(list, func(c rune) bool { return c == ',' })
}

func checkNames[T any](option string, names []string, known map[string]T) error {
	for _, name := range names {
		if _, ok := known[name]; !ok {
			return fmt.Errorf("%s: %q is not one of %v", option, name, slices.Sorted(maps.Keys(known)))
		}
	}
	return nil
}

// finish pauses the members, checks the history, and exits.
func finish() {
	for _, m := range members() {
		m.signal(syscall.SIGSTOP)
	}
	checkLeases()

	known := completeUntil()
	lock.Lock()
	checkHistory(known)
	exitWithSummary()
}
