package main

// A cluster runs in new namespaces. Its processes, mounts and addresses all end with them.

import (
	"context"
	"io"
	"os"
	"os/exec"
	"slices"
	"syscall"
)

func isInNamespaces() bool { return os.Getpid() == 1 }

func ownBinary() string {
	path, err := os.Executable()
	must(err)
	return path
}

// runInNamespaces runs this program again, with further flags, and returns its exit status.
func runInNamespaces(c context.Context, output io.Writer, flags ...string) int {
	group := newCPUGroupPath()
	defer removeCPUGroup(group)

	unshare := []string{"--net", "--pid", "--mount-proc", "--kill-child", ownBinary()}
	cmd := exec.CommandContext(c, "unshare", slices.Concat(unshare, os.Args[1:], flags)...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), cpuGroupVariable + "=" + group}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	cmd.Stdout = output
	cmd.Stderr = output

	must(cmd.Start())
	cmd.Wait()
	return cmd.ProcessState.ExitCode()
}

// prepareNamespaces creates what the members share.
func prepareNamespaces() {
	must(os.MkdirAll(*outDir, 0o755))
	must(syscall.Mount("none", "/run", "tmpfs", 0, ""))

	createBridge()
	if conditions.roundTrip > 0 {
		startRelay()
	}

	caIdentity.issue()
	clientIdentity.issue()
	writeNewKey(tokenKeyFile)
}
