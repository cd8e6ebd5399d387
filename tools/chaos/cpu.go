package main

// CPU limits, as a container runtime sets them. A run has a cgroup, with a child for each member.

import (
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"
)

const (
	// A cgroup outlives the namespaces, so the process outside them names it and removes it.
	cpuGroupVariable = "CHAOS_CPU_GROUP"
	// Of the default period of 100 ms.
	microsecondsPerMillicore = 100
)

func hasCgroupV2() bool {
	_, err := os.Stat("/sys/fs/cgroup/cgroup.controllers")
	return err == nil
}

func newCPUGroupPath() string {
	root := "/sys/fs/cgroup/cpu"
	if hasCgroupV2() {
		root = "/sys/fs/cgroup"
	}
	return filepath.Join(root, "retcd-chaos-"+rand.Text())
}

func createCPUGroup() error {
	group := os.Getenv(cpuGroupVariable)
	if err := os.Mkdir(group, 0o755); err != nil || !hasCgroupV2() {
		return err
	}
	return setCgroup(group, "cgroup.subtree_control", "+cpu")
}

func (m *member) limitCPU(process *os.Process) {
	quota := "cpu.cfs_quota_us"
	if hasCgroupV2() {
		quota = "cpu.max"
	}

	group := filepath.Join(os.Getenv(cpuGroupVariable), m.String())
	must(os.MkdirAll(group, 0o755))
	must(setCgroup(group, quota, conditions.millicores*microsecondsPerMillicore))
	must(setCgroup(group, "cgroup.procs", process.Pid))
}

func setCgroup(group, file string, value any) error {
	return os.WriteFile(filepath.Join(group, file), fmt.Append(nil, value), 0)
}

// removeCPUGroup waits for the members of an interrupted run to exit.
func removeCPUGroup(group string) {
	children, _ := filepath.Glob(filepath.Join(group, "m[0-9]*"))
	deadline := time.Now().Add(10 * time.Second)

	for _, path := range append(children, group) {
		for errors.Is(syscall.Rmdir(path), syscall.EBUSY) && time.Now().Before(deadline) {
			time.Sleep(50 * time.Millisecond)
		}
	}
}
