// Runs overlapping faults against a real cluster, and checks the history that its clients saw. See docs/develop/testing.md.
package main

import (
	"flag"
	"fmt"
	"maps"
	"math/rand"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
)

var (
	programs     = flag.String("bin", "", "folder with etcd; several, separated by commas, make a mixed cluster")
	outDir       = flag.String("out", "chaos-logs", "folder for the members' logs")
	size         = flag.Int("members", 3, "number of members")
	duration     = flag.Duration("time", 2*time.Minute, "how long faults are started")
	maxOutage    = flag.Duration("max-outage", 30*time.Second, "how long a healthy quorum may refuse writes; 0 skips that check")
	faultNames   = flag.String("faults", "stall,stall,slow,stall-cut,cut,cut-all,kill,term,pause,isolate,link,move,defrag,replace,damage", "faults to draw from")
	extraFlags   = flag.String("flags", "", "more flags for every member")
	vary         = flag.Bool("vary", false, "draw --max-unsynced-bytes, --leader-priority and --backend-batch-limit per retcd member")
	padding      = flag.Int("padding", 0, "values get up to this many more bytes, so that power cuts tear records")
	serializable = flag.Bool("serializable", false, "control: read without ReadIndex, which must fail the check")
	sabotage     = flag.Bool("sabotage", false, "control: clients repeat puts, drop events and revoke leases, which must fail the check")

	replacing, damaged atomic.Bool // at most one of each per episode
)

func must(err error) {
	if err != nil {
		fmt.Println("could not run:", err)
		os.Exit(2)
	}
}

func say(format string, args ...any) {
	fmt.Println(time.Now().UTC().Format("15:04:05.000"), fmt.Sprintf(format, args...))
}

func nap(most time.Duration) { time.Sleep(time.Duration(rand.Int63n(int64(most)))) }

func maintenance(m *member) pb.MaintenanceClient {
	return pb.NewMaintenanceClient(m.client.ActiveConnection())
}

func status(m *member) (*pb.StatusResponse, error) {
	return maintenance(m).Status(within(300*time.Millisecond), &pb.StatusRequest{})
}

func powerCut(m *member, then func()) {
	m.down(syscall.SIGKILL, func() {
		m.disk.offline(func() { m.disk.root.lose(pick(0, 0, 0.5)); then() })
		nap(3 * time.Second)
	})
}

func damage(m *member) {
	dir := m.disk.root.find("data", "member")
	db, wal := dir.find("snap", "db"), dir.find("wal")
	if db == nil || wal == nil || len(db.pages) < 8 {
		return
	}
	delete(dir.children, "repairs") // the limit of three repairs a day
	kind := pick("db bits", "db deleted", "wal bit", "wal bit")
	say("damage to %v: %s", m, kind)
	switch kind {
	case "db bits":
		for range 10 {
			db.flipBit(pick(slices.Collect(maps.Keys(db.pages))...))
		}
	case "db deleted":
		delete(dir.find("snap").children, "db")
	case "wal bit":
		for name, segment := range wal.children {
			if strings.HasSuffix(name, ".wal") && len(segment.pages) > 3 {
				segment.flipBit(1 + rand.Int63n(int64(len(segment.pages)-3)))
			}
		}
	}
	m.disk.root.commitNames()
}

func fault(name string) {
	m, hold := pick(leader, anyMember)(), func() { nap(7 * time.Second) }
	if name == "replace" && replacing.Swap(true) || name == "damage" && damaged.Swap(true) {
		return
	}
	files := pick("", "", ".wal", "/db")
	say("%s %v %s", name, m, files)
	defer say("%s %v is over", name, m)
	count("fault " + name)
	switch name {
	case "stall", "stall-cut":
		m.disk.with(func() { m.disk.stalled[files]++ })
		hold()
		if name == "stall-cut" {
			powerCut(m, func() {})
		}
		m.disk.with(func() { m.disk.stalled[files]-- })
	case "slow":
		m.disk.with(func() { m.disk.delay = pick[time.Duration](30, 150, 600) * time.Millisecond })
		hold()
		m.disk.with(func() { m.disk.delay = 0 })
	case "cut":
		powerCut(m, func() {})
	case "damage":
		powerCut(m, func() { damage(m) })
	case "cut-all":
		var all sync.WaitGroup
		for _, m := range members() {
			all.Go(func() { powerCut(m, func() {}) })
		}
		all.Wait()
	case "kill":
		m.down(syscall.SIGKILL, func() { nap(pick(time.Millisecond, 4*time.Second)) })
	case "term":
		m.down(syscall.SIGTERM, func() {})
	case "pause":
		m.signal(syscall.SIGSTOP)
		hold()
		m.signal(syscall.SIGCONT)
	case "isolate", "link":
		others, direction := members(), rand.Intn(4)
		if name == "link" {
			others = []*member{anyMember()}
		}
		set := func(works bool) {
			for _, other := range others {
				m.link(other, works || direction == 0)
				other.link(m, works || direction == 1)
			}
		}
		set(false)
		hold()
		set(true)
	case "move":
		if s, err := status(anyMember()); err == nil {
			leader().client.MoveLeader(within(2*time.Second), s.Header.MemberId)
		}
	case "defrag":
		maintenance(m).Defragment(within(3*time.Second), &pb.DefragmentRequest{})
	case "replace":
		replaceMember()
	default:
		must(fmt.Errorf("unknown fault %s", name))
	}
}

// settle waits until every member takes a write, and all have the same hash.
func settle() {
	start, revision := time.Now(), int64(0)
	for _, m := range members() {
		until(fmt.Sprint("a write through ", m), func() error {
			r, err := m.client.Put(within(2*time.Second), "probe", unique())
			if err == nil {
				revision = r.Header.Revision
			}
			return err
		})
	}
	say("recovered after %.1f s, at revision %d", time.Since(start).Seconds(), revision)
	hashes := map[int64]uint32{}
	for _, m := range members() {
		until(fmt.Sprint("the hash of ", m), func() error {
			r, err := maintenance(m).HashKV(within(5*time.Second), &pb.HashKVRequest{Revision: revision})
			if err != nil {
				return err
			}
			if other, ok := hashes[r.CompactRevision]; ok {
				count("hashes compared")
				if other != r.Hash {
					violation("hash", "%v differs at revision %d", m, revision)
				}
			}
			hashes[r.CompactRevision] = r.Hash
			return nil
		})
	}
}

func main() {
	flag.Parse()
	if os.Getpid() != 1 {
		// Processes, mounts and addresses all end with these namespaces.
		self, _ := os.Executable()
		unshare, err := exec.LookPath("unshare")
		must(err)
		must(syscall.Exec(unshare, append([]string{"unshare", "--net", "--pid", "--mount-proc", "--kill-child", self}, os.Args[1:]...), []string{"PATH=" + os.Getenv("PATH")}))
	}
	must(os.MkdirAll(*outDir, 0o755))
	must(syscall.Mount("none", "/run", "tmpfs", 0, ""))
	ip("link add br0 address 02:00:00:00:01:00 type bridge")
	ip("addr add 10.77.0.254/24 dev br0")
	ip("link set br0 up")
	var first []*member
	for range *size {
		first = append(first, newMember())
	}
	for _, m := range first {
		m.launch(first, "new")
	}
	settle()
	var clients sync.WaitGroup
	for slot := range 3 * *size {
		clients.Go(func() { useKeys(slot) })
	}
	for range 4 {
		clients.Go(useLeases)
	}
	if *maxOutage > 0 {
		checkAvailability()
	}
	for start := time.Now(); time.Since(start) < *duration && !failed(); settle() {
		count("episodes")
		replacing.Store(false)
		damaged.Store(false)
		var faults sync.WaitGroup
		for range 2 + rand.Intn(5) {
			faults.Go(func() { nap(5 * time.Second); fault(pick(strings.Split(*faultNames, ",")...)) })
		}
		nap(5 * time.Second)
		anyMember().client.Compact(within(time.Second), max(1, completeUntil()-1500))
		faults.Wait()
	}
	stopping.Store(true)
	clients.Wait()
	if !failed() {
		drain()
		settle()
	}
	finish()
}
