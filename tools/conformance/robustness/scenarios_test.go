package robustness

// The suite's scenarios, each paired with a fault that needs no Go failpoint.

import (
	"fmt"
	"path"
	"testing"

	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/tests/v3/framework/e2e"
	"go.etcd.io/etcd/tests/v3/robustness/failpoint"
	"go.etcd.io/etcd/tests/v3/robustness/scenarios"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
)

type scenario struct {
	scenarios.TestScenario
	// How the scenario differs from the suite's, or empty.
	substitution string
}

// A fault of the exploratory scenarios, and the settings without which the suite would not draw it.
type fault struct {
	name      string
	failpoint failpoint.Failpoint
	needs     []e2e.EPClusterOption
	// The fault can last over a minute, so it is paired only with low traffic.
	isLong bool
}

var (
	oneRelease   = e2e.WithVersion(e2e.CurrentVersion)
	forSnapshot  = []e2e.EPClusterOption{e2e.WithSnapshotCount(50), e2e.WithSnapshotCatchUpEntries(100)}
	forDowngrade = []e2e.EPClusterOption{oneRelease, e2e.WithSnapshotCatchUpEntries(etcdserver.DefaultSnapshotCatchUpEntries)}

	kill = fault{name: "Kill", failpoint: failpoint.KillFailpoint}

	clusterFaults = []fault{
		kill,
		{name: "Blackhole", failpoint: failpoint.BlackholePeerNetwork},
		{name: "BlackholeUntilSnapshot", failpoint: failpoint.BlackholeUntilSnapshot, needs: forSnapshot},
		{name: "Delay", failpoint: failpoint.DelayPeerNetwork},
		{name: "Drop", failpoint: failpoint.DropPeerNetwork},
		{name: "MemberReplace", failpoint: failpoint.MemberReplace, needs: []e2e.EPClusterOption{oneRelease}},
		{name: "MemberDowngrade", failpoint: failpoint.MemberDowngrade, needs: forDowngrade, isLong: true},
		{name: "MemberDowngradeUpgrade", failpoint: failpoint.MemberDowngradeUpgrade, needs: forDowngrade, isLong: true},
	}
)

func allScenarios(t *testing.T) (all []scenario) {
	for _, original := range append(scenarios.Regression(t), exploratory(t)...) {
		all = append(all, withoutGoFailpoints(original))
	}
	return all
}

// exploratory pairs each exploratory scenario with every fault, where the suite draws one.
func exploratory(t *testing.T) (all []scenarios.TestScenario) {
	for _, drawn := range scenarios.Exploratory(t) {
		faults := clusterFaults
		if drawn.Cluster.ClusterSize == 1 {
			faults = []fault{kill}
		}

		for _, f := range faults {
			if f.isLong && *drawn.Profile.KeyValue == traffic.KeyValueHigh {
				continue
			}

			s := drawn
			s.Name = fmt.Sprintf("%s-%s-%s", path.Dir(drawn.Name), path.Base(drawn.Name), f.name)
			s.Failpoint = f.failpoint
			s.Cluster.GoFailEnabled = false
			for _, set := range f.needs {
				set(&s.Cluster)
			}
			all = append(all, s)
		}
	}
	return all
}

func withoutGoFailpoints(original scenarios.TestScenario) scenario {
	s := scenario{TestScenario: original}

	switch {
	case original.Cluster.GoFailEnabled:
		s.Cluster.GoFailEnabled = false
		s.Failpoint = failpoint.KillFailpoint
		s.substitution = "a kill replaces the Go failpoint " + original.Failpoint.Name()
	case original.Failpoint == failpoint.BlackholeUntilSnapshot:
		s.Failpoint = isolateUntilSnapshot{original.Failpoint}
		s.substitution = "a short interruption of all peer connections starts the blackhole"
	}
	return s
}
