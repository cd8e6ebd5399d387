// Package robustness drives the traffic, faults and validation of etcd's robustness suite for `cargo xtask robustness`.
// The suite's own driver skips its scenarios if the server has no Go failpoints. Its packages need a *testing.T, so this
// driver is a test too.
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
