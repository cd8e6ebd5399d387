// Injects random faults into a real cluster, and checks its members and what its clients saw. See docs/develop/testing.md.
package main

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand"
	"os"
	"os/exec"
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
	seed         = flag.Int64("seed", 0, "selects the placements, faults and settings; 0 draws a seed")
	duration     = flag.Duration("time", 2*time.Minute, "how long episodes are started")
	episodeNames = flag.String("episodes", "overlap,stall,slow,single,batch", "kinds of episodes, which take turns")
	faultNames   = flag.String("faults", "stall,stall,slow,stall-cut,cut,cut-all,kill,term,pause,isolate,link,throttle,reset,move,defrag,replace,damage", "faults that overlap episodes draw from")
	maxOutage    = flag.Duration("max-outage", 30*time.Second, "how long a healthy quorum may refuse writes; 0 skips that check")
	keepGoing    = flag.Bool("keep-going", false, "start further episodes after a violation")
	extraFlags   = flag.String("flags", "", "more flags for every member")
	vary         = flag.Bool("vary", true, "draw a memory limit and other settings at each start of a retcd member")
	busyPause    = flag.Duration("pause", 150*time.Millisecond, "longest pause between a client's requests in overlap episodes")
	padding      = flag.Int("padding", 0, "values get up to this many more bytes, so that power cuts tear records")
	serializable = flag.Bool("serializable", false, "control: read without ReadIndex, which must fail the check")
	sabotage     = flag.Bool("sabotage", false, "control: clients repeat puts, drop events and revoke leases, which must fail the check")
)

func main() {
	flag.Parse()
	must(findBinaries())
	must(checkFlags())
	enterNamespaces()

	// A second thread would mostly spin, and take CPU time from the members.
	runtime.GOMAXPROCS(1)

	if *seed == 0 {
		*seed = 1 + rand.Int63n(1e9)
	}
	say("seed %d", *seed)

	startCluster()
	writeColdData()
	startClients()
	if *maxOutage > 0 {
		failLeaders()
	}
	runEpisodes()

	stopping.Store(true)
	clients.Wait()
	if !failed() {
		drain()
		settle()
	}
	finish()
}

func checkFlags() error {
	if *size < 2 || *busyPause <= 0 {
		return errors.New("-members must be at least 2, and -pause must be positive")
	}
	if _, err := os.Stat(retcd.binary()); err != nil {
		return fmt.Errorf("%w; check -bin", err)
	}
	if _, err := os.Stat(etcd.binary()); isMixed() && err != nil {
		return fmt.Errorf("%w; check -etcd, and run tools/fetch-etcd", err)
	}
	return errors.Join(checkNames("-episodes", *episodeNames, episodes), checkNames("-faults", *faultNames, faults))
}

func checkNames[T any](option, list string, known map[string]T) error {
	for name := range strings.SplitSeq(list, ",") {
		if _, ok := known[name]; !ok {
			return fmt.Errorf("%s: %q is not one of %v", option, name, slices.Sorted(maps.Keys(known)))
		}
	}
	return nil
}

// enterNamespaces restarts the test in new namespaces. Its processes, mounts and addresses all end with them.
func enterNamespaces() {
	if os.Getpid() != 1 {
		self, _ := os.Executable()
		unshare, err := exec.LookPath("unshare")
		must(err)
		must(syscall.Exec(unshare, append([]string{"unshare", "--net", "--pid", "--mount-proc", "--kill-child", self}, os.Args[1:]...), []string{"PATH=" + os.Getenv("PATH")}))
	}

	must(os.MkdirAll(*outDir, 0o755))
	must(syscall.Mount("none", "/run", "tmpfs", 0, ""))
	createBridge()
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
