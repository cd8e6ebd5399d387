package robustness

// One scenario: a cluster, traffic around a fault, and the validation of what the clients saw.

import (
	"context"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"go.etcd.io/etcd/client/pkg/v3/verify"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
)

func (s scenario) run(t *testing.T) {
	t.Cleanup(verify.EnableAllVerifications())
	log := zaptest.NewLogger(t)
	cluster := s.startCluster(t, log)

	detail := &report.TrafficDetail{ExpectUniqueRevision: s.Traffic.ExpectUniqueRevision()}
	evidence, err := report.NewTestReport(log, filepath.Join(*reportsDir, s.Name), report.ServerDataPaths(cluster), detail)
	require.NoError(t, err)
	defer func() { assert.NoError(t, evidence.Finalize(t.Failed(), false)) }()

	histories := s.record(t, log, cluster)
	evidence.SetClientReports(histories)
	assert.NoError(t, client.CheckEndOfTestHashKV(t.Context(), cluster))
	if t.Failed() {
		outcome("the traffic, the fault or the comparison of hashes failed")
	}

	s.validate(t, log, cluster, histories)
}

func (s scenario) startCluster(t *testing.T, log *zap.Logger) *e2e.EtcdProcessCluster {
	s.Cluster.Logger = log
	cluster, err := e2e.NewEtcdProcessCluster(t.Context(), t, e2e.WithConfig(&s.Cluster))
	require.NoError(t, err)
	t.Cleanup(func() {
		for _, member := range cluster.Procs {
			member.Kill()
		}
		cluster.ConcurrentStop()
	})

	if s.Cluster.Version != e2e.CurrentVersion {
		outcome("mixed with the previous etcd release")
	}
	require.NoError(t, failpoint.Validate(cluster, s.Failpoint, s.Profile))
	return cluster
}

// record runs the traffic, a watcher on each member and the fault, and returns what all clients saw.
func (s scenario) record(t *testing.T, log *zap.Logger, cluster *e2e.EtcdProcessCluster) []report.ClientReport {
	start, ids := time.Now(), identity.NewIDProvider()
	users, watchers := client.NewSet(ids, start), client.NewSet(ids, start)
	defer users.Close()
	defer watchers.Close()

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var running sync.WaitGroup
	var faultHistories []report.ClientReport
	injected, lastRevision := make(chan report.FailpointInjection, 1), make(chan int64, 1)

	running.Go(func() {
		defer close(injected)
		letTrafficRun()
		fault, err := failpoint.Inject(ctx, t, log, cluster, s.Failpoint, start, ids)
		if !assert.NoError(t, err) {
			outcome("%v", err)
			cancel()
			return
		}

		letTrafficRun()
		faultHistories = fault.Client
		injected <- fault.FailpointInjection
	})

	running.Go(func() {
		defer close(lastRevision)
		histories := traffic.SimulateTraffic(ctx, t, log, cluster, s.Profile, s.Traffic, injected, users)
		lastRevision <- report.OperationsMaxRevision(histories)
	})

	running.Go(func() {
		assert.NoError(t, client.CollectClusterWatchEvents(ctx, client.CollectClusterWatchEventsParam{
			Lg:              log,
			Endpoints:       cluster.EndpointsGRPC(),
			MaxRevisionChan: lastRevision,
			ClientSet:       watchers,
		}))
	})

	running.Wait()
	return slices.Concat(users.Reports(), watchers.Reports(), faultHistories)
}

// letTrafficRun waits for as long as the suite does before and after a fault.
func letTrafficRun() {
	time.Sleep(800*time.Millisecond + rand.N(400*time.Millisecond))
}

func (s scenario) validate(t *testing.T, log *zap.Logger, cluster *e2e.EtcdProcessCluster, histories []report.ClientReport) {
	persisted, err := report.PersistedRequestsCluster(log, cluster)
	require.NoError(t, err)

	operations := 0
	for _, history := range histories {
		operations += len(history.KeyValue)
	}
	outcome("%d operations", operations)

	config := validate.Config{ExpectRevisionUnique: s.Traffic.ExpectUniqueRevision()}
	result := validate.ValidateAndReturnVisualize(log, config, histories, persisted, *checkTimeout)

	// Unlike result.Error, this also rejects a check that did not run.
	for _, check := range []struct {
		name   string
		result validate.Result
	}{
		{"assumptions", result.Assumptions},
		{"linearizability", result.Linearization.Result},
		{"watches", result.Watch},
		{"reads of old revisions", result.Serializable},
	} {
		if check.result.Status != validate.Success {
			outcome("%s: %s", check.name, describe(check.result))
			t.Fatalf("%s: %s", check.name, describe(check.result))
		}
	}
}

func describe(result validate.Result) string {
	switch result.Status {
	case validate.Unknown:
		return "not checked"
	case validate.Timeout, validate.DeadlineExceeded:
		return "undecided within the time limit"
	default:
		return result.String()
	}
}
