package main

// Three members on loopback, and their faults. The cluster of the fault test is of no use here: its disks are too slow.

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

const (
	clusterSize = 3
	// The lowest limit that retcd accepts. It shrinks the inbox of the watch hub to 2 MiB.
	memoryLimit = 64 << 20
)

type member struct {
	n       int
	client  *clientv3.Client
	log     *os.File
	process *exec.Cmd
	// How often a watcher that was up to date had to read history. See countFallbacks.
	fallbacks atomic.Int64
}

type cluster struct{ members []*member }

func (m *member) String() string    { return fmt.Sprint("m", m.n) }
func (m *member) clientURL() string { return fmt.Sprint("http://", m.endpoint()) }
func (m *member) endpoint() string  { return fmt.Sprint("127.0.0.1:", 2379+10*m.n) }
func (m *member) peerURL() string   { return fmt.Sprint("http://127.0.0.1:", 2380+10*m.n) }
func (m *member) dataDir() string   { return filepath.Join(*outDir, m.String()+".etcd") }

func connect(members ...*member) *clientv3.Client {
	config := clientv3.Config{Logger: zap.NewNop()}
	for _, m := range members {
		config.Endpoints = append(config.Endpoints, m.endpoint())
	}

	client, err := clientv3.New(config)
	must(err)
	return client
}

func startCluster() *cluster {
	must(os.MkdirAll(*outDir, 0o755))

	c := &cluster{}
	for n := range clusterSize {
		c.members = append(c.members, &member{n: n})
	}
	for _, m := range c.members {
		var err error
		m.log, err = os.Create(filepath.Join(*outDir, m.String()+".log"))
		must(err)
		must(os.RemoveAll(m.dataDir()))
		c.start(m)
	}

	for _, m := range c.members {
		m.client = connect(m)
		await(fmt.Sprint("the start of ", m), func() bool {
			_, err := m.client.Get(within(time.Second), markerKey)
			return err == nil
		})
	}
	return c
}

// steady returns the member that has no faults and no memory limit.
func (c *cluster) steady() *member { return c.members[0] }

func (c *cluster) start(m *member) {
	var peers []string
	for _, peer := range c.members {
		peers = append(peers, fmt.Sprint(peer, "=", peer.peerURL()))
	}

	m.process = exec.Command(filepath.Join(*binDir, "etcd"), "--name", m.String(), "--data-dir", m.dataDir(),
		"--listen-client-urls", m.clientURL(), "--advertise-client-urls", m.clientURL(),
		"--listen-peer-urls", m.peerURL(), "--initial-advertise-peer-urls", m.peerURL(),
		"--initial-cluster", strings.Join(peers, ","), "--watch-progress-notify-interval=300ms",
		"--snapshot-count=1000", "--snapshot-catchup-entries=1000", "--max-wals=2")
	if m != c.steady() {
		// etcd would refuse the flag, but ignores the environment variable.
		m.process.Env = append(os.Environ(), fmt.Sprint("ETCD_MEMORY_LIMIT=", memoryLimit))
	}
	m.process.Stdout, m.process.Stderr = m.log, m.log
	must(m.process.Start())
}

// kill ends the process, which must not have ended before.
func (m *member) kill() {
	m.process.Process.Kill()
	err := m.process.Wait()
	if status := m.process.ProcessState.Sys().(syscall.WaitStatus); status.Signal() != syscall.SIGKILL {
		violation("exit", "%v ended by itself: %v", m, err)
	}
}

func (c *cluster) injectFaults(load context.Context) {
	r := seeded("faults")
	for sleep(load, between(r, 3*time.Second, 8*time.Second)) {
		m := c.members[1+r.IntN(len(c.members)-1)]

		switch r.IntN(4) {
		case 0:
			m.kill()
			sleep(load, between(r, 0, 2*time.Second))
			c.start(m)
			count("kills")
		case 1:
			if _, err := m.client.Defragment(within(10*time.Second), m.endpoint()); err == nil {
				count("defragmentations")
			}
		default:
			must(m.process.Process.Signal(syscall.SIGSTOP))
			sleep(load, between(r, 500*time.Millisecond, 5*time.Second))
			must(m.process.Process.Signal(syscall.SIGCONT))
			count("pauses")
		}
	}
}

// finalRevision waits until all leases have expired, and returns the revision after that.
func (c *cluster) finalRevision() (revision int64) {
	client := c.steady().client
	await("the expiry of all leases", func() bool {
		if listed, err := client.Leases(within(time.Second)); err != nil || len(listed.Leases) > 0 {
			return false
		}

		// This write follows all writes whose outcome is unknown, and changes nothing.
		last, err := client.Delete(within(requestTimeout), "unused")
		if err == nil {
			revision = last.Header.Revision
		}
		return err == nil
	})
	return revision
}

// stop ends the members, and counts what happened inside them.
func (c *cluster) stop() {
	for _, m := range c.members {
		m.kill()
		must(os.RemoveAll(m.dataDir()))

		log, err := os.ReadFile(m.log.Name())
		must(err)
		snapshots := bytes.Count(log, []byte(`"applied snapshot"`))
		countBy("snapshots installed", snapshots)
		if !*upstream {
			countBy(overflows, max(0, int(m.fallbacks.Load())-snapshots))
		}
	}
}
