package main

// One side of the comparison with etcd: a cluster does each routine task without a fault, and the test records what
// clients notice. The same seed gives both sides the same conditions, tasks and roles.

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	leaderSlot   = 0
	followerSlot = 1 // the target of tasks, which always runs the product under test

	// etcdctl's default.
	clientTimeout = 5 * time.Second
	samplePause   = 150 * time.Millisecond
	// Observation continues for this long after a task, because a member may finish its work in the background.
	aftermath = 5 * time.Second

	resultFile = "result.json"
)

type trialResult struct {
	Conditions string
	Tasks      []taskResult
	LostLeases int
}

type taskResult struct {
	Name      string
	Failed    bool
	Elections uint64
	Clients   []clientResult
}

// One kind of request through one member.
type clientResult struct {
	Name    string
	Failed  int
	Median  time.Duration
	Slowest time.Duration
}

func isTrial() bool { return *trialRole != "" }

func productUnderTest() product {
	if product(*trialRole) == etcd {
		return etcd
	}
	return retcd
}

func trialProduct(slot int) product {
	isEtcdLeader := slot == leaderSlot && conditions.etcdLeader
	isEtcdFollower := slot == lastSlot() && isMixed() && !conditions.previous
	if isEtcdLeader || isEtcdFollower {
		return etcd
	}
	return productUnderTest()
}

func runTrial(description string) {
	result := trialResult{Conditions: description}
	lostBefore := lostLeases.Load()

	idle := task{name: "no task", run: func(*member) error { return nil }}
	for _, t := range append([]task{idle}, routineTasks(seeded("trial"))...) {
		result.Tasks = append(result.Tasks, observe(t))
	}

	// A lease that the last task kept from being renewed has expired by then.
	time.Sleep(keptTTL - aftermath)
	result.LostLeases = int(lostLeases.Load() - lostBefore)

	text, err := json.Marshal(result)
	must(err)
	must(os.WriteFile(filepath.Join(*outDir, resultFile), text, 0o644))
}

func inSlot(slot int) *member {
	return filter(members(), func(m *member) bool { return m.slot == slot })[0]
}

// makeLeader returns the term in which m leads.
func makeLeader(m *member) (term uint64) {
	until(fmt.Sprint("the leadership of ", m), func() error {
		current, s := awaitLeader()
		if term = s.RaftTerm; current == m {
			return nil
		}

		current.client.MoveLeader(within(3*time.Second), m.id.Load())
		return errors.New("another member leads")
	})
	return term
}

func observe(t task) taskResult {
	target := inSlot(leaderSlot)
	term := makeLeader(target)
	if t.onFollower {
		target = inSlot(followerSlot)
	}
	settle()

	stopSampling := startSampling()
	err := t.perform(target)
	time.Sleep(aftermath)
	sampled := stopSampling()

	_, after := awaitLeader()
	return taskResult{Name: t.name, Failed: err != nil, Elections: after.RaftTerm - term, Clients: sampled}
}

func startSampling() (stop func() []clientResult) {
	var active sync.WaitGroup
	var isOver atomic.Bool

	// The known faults of the previous release are not judged.
	slots := *size
	if conditions.previous {
		slots--
	}

	kinds := []string{"put", "get"}
	results := make([]clientResult, slots*len(kinds))
	for n := range results {
		m := inSlot(n % slots)
		active.Go(func() { results[n] = sample(m, kinds[n/slots], &isOver) })
	}

	return func() []clientResult {
		isOver.Store(true)
		active.Wait()
		return results
	}
}

// sample repeats a request. It ends early if the member is about to be removed, as its clients would move on.
func sample(m *member, kind string, isOver *atomic.Bool) clientResult {
	result := clientResult{Name: fmt.Sprint(kind, " through follower ", m.slot)}
	if m.slot == leaderSlot {
		result.Name = kind + " through the leader"
	}

	var times []time.Duration
	for ; !isOver.Load(); time.Sleep(samplePause) {
		op := operation{kind: kind, key: "probe", via: m, call: now()}
		err := op.perform(within(clientTimeout))
		if m.leaving.Load() {
			break
		}

		times = append(times, now()-op.call)
		if err != nil {
			say("%s failed: %v", result.Name, err)
			result.Failed++
		}
	}

	if slices.Sort(times); len(times) > 0 {
		result.Median = times[len(times)/2]
		result.Slowest = times[len(times)-1]
	}
	return result
}
