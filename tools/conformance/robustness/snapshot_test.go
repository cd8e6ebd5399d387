package robustness

// The fault that makes a member need a snapshot.

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
)

const (
	// After about this long, members give up their silent streams, and get around the blackhole.
	blackholeTimeout = 5 * time.Second
	// How long a member that has fallen behind gets to install a snapshot.
	snapshotTimeout = 3 * time.Second
	// Long enough to lose a message on each busy stream, and shorter than any election timeout.
	interruption = 150 * time.Millisecond
	// A leader shortens its Raft log in steps, so it can hold this many entries more than its settings say.
	compactionStep = 100
	pollInterval   = 100 * time.Millisecond
)

// isolateUntilSnapshot replaces the suite's BlackholeUntilSnapshot, which often causes no snapshot, also with etcd.
//
// A blackhole cuts only the connections to a member. That loses its acknowledgements, but hundreds of entries still reach
// it over the connections that it has opened. After a short interruption of those, it has a gap, and cannot report it.
type isolateUntilSnapshot struct{ failpoint.Failpoint }

func (isolateUntilSnapshot) Inject(ctx context.Context, _ *testing.T, _ *zap.Logger, cluster *e2e.EtcdProcessCluster, _ time.Time, _ identity.Provider) ([]report.ClientReport, error) {
	client, err := clientv3.New(clientv3.Config{Endpoints: cluster.EndpointsGRPC(), Logger: zap.NewNop()})
	if err != nil {
		return nil, err
	}
	defer client.Close()

	n := rand.IntN(len(cluster.Procs))
	victim, others := cluster.Procs[n], slices.Delete(slices.Clone(cluster.Procs), n, n+1)
	lag := cluster.Cfg.ServerConfig.SnapshotCatchUpEntries + compactionStep
	logStart := victim.Logs().LineCount()

	isFarBehind := func() bool {
		behind, err := client.Status(ctx, victim.EndpointsGRPC()[0])
		ahead, otherErr := client.Status(ctx, others[0].EndpointsGRPC()[0])
		return err == nil && otherErr == nil && ahead.RaftAppliedIndex > behind.RaftAppliedIndex+lag
	}
	hasSnapshot := func() bool {
		return slices.ContainsFunc(victim.Logs().Lines()[logStart:], func(line string) bool {
			return strings.Contains(line, `"applied snapshot"`)
		})
	}

	// An election can use up the time of one blackhole.
	for blackholes := 1; ctx.Err() == nil; blackholes++ {
		blackhole([]e2e.EtcdProcess{victim}, func() {
			blackhole(others, func() { time.Sleep(interruption) })
			waitUpTo(blackholeTimeout, isFarBehind)
		})

		if waitUpTo(snapshotTimeout, hasSnapshot) {
			outcome("snapshot installed after blackhole %d", blackholes)
			return nil, nil
		}
	}
	return nil, errors.New("the member installed no snapshot")
}

// blackhole discards the traffic of all peer connections to the members while hold runs.
func blackhole(members []e2e.EtcdProcess, hold func()) {
	for _, member := range members {
		proxy := member.PeerProxy()
		proxy.BlackholeTx()
		proxy.BlackholeRx()
		defer proxy.UnblackholeTx()
		defer proxy.UnblackholeRx()
	}
	hold()
}

// waitUpTo returns whether the condition came true in time.
func waitUpTo(timeout time.Duration, condition func() bool) bool {
	for deadline := time.Now().Add(timeout); !condition(); time.Sleep(pollInterval) {
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}
