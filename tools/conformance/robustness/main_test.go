// Package robustness drives the traffic, faults and validation of etcd's robustness suite for `cargo xtask robustness`.
// The suite's own driver skips its scenarios if the server has no Go failpoints. Its packages need a *testing.T, so this
// driver is a test too.
//
// It differs from the suite in these ways:
//
//   - The faults that panic or sleep at a Go failpoint are left out, because retcd has no Go failpoints.
//   - Issue14370, Issue14685, Issue17529, Issue17780, Issue18089 and Issue19179 use a kill instead of a Go failpoint. Their
//     traffic and settings are unchanged.
//   - In Issue15271, Issue20221 and BlackholeUntilSnapshot, all peer connections lose 150 ms of traffic as the blackhole starts,
//     and the member must then install a snapshot. The suite's blackhole cuts only the connections to a member, which keeps
//     receiving entries over its own connections, and often needs no snapshot. That also happens with etcd.
//   - The scenarios with LazyFS are left out. LazyFS is not a Go module, and is not fetched.
//   - The two downgrade faults run only with the two kinds of low traffic. They can last over a minute each, which gives very
//     long histories at the high rate.
//   - Member replacement and downgrades start without etcd 3.6 members. Downgrades and BlackholeUntilSnapshot get fixed
//     snapshot settings. The suite draws these faults only for some settings.
package robustness

import (
	"flag"
	"fmt"
	"os"
	"testing"
	"time"

	"go.etcd.io/etcd/tests/v3/framework/e2e"
)

var (
	checkTimeout = flag.Duration("check-timeout", 5*time.Minute, "time limit of the search for a linearization")
	reportsDir   = flag.String("reports", "reports", "directory for the histories and data directories of failed scenarios")
)

func TestMain(m *testing.M) {
	e2e.InitFlags()
	os.Exit(m.Run())
}

// TestList prints the name and the substitution of each scenario.
func TestList(t *testing.T) {
	all := allScenarios(t)
	if len(all) == 0 {
		t.Fatal("the suite has no scenarios")
	}

	for _, s := range all {
		fmt.Printf("scenario: %s\t%s\n", s.Name, s.substitution)
	}
}

func TestScenario(t *testing.T) {
	for _, s := range allScenarios(t) {
		t.Run(s.Name, s.run)
	}
}

// outcome prints a fact that `cargo xtask robustness` adds to the scenario's line.
func outcome(format string, args ...any) {
	fmt.Printf("outcome: %s\n", fmt.Sprintf(format, args...))
}
