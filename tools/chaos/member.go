package main

// A member's process, which is restarted when it exits, as systemd would.

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"io"
	"math/rand"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
)

const (
	snapshotCount  = 100
	catchUpEntries = 100
	memoryLimit    = 64 << 20 // the lowest that retcd accepts, so that few writes fill its buffers
)

type member struct {
	sync.Mutex   // held while the process is started or is kept down
	n            int
	slot         int // from 0 to lastSlot; a replacement inherits it
	disk         *disk
	client       *clientv3.Client
	proxyClient  *clientv3.Client
	wrapper      []string // the words before its binary
	log          *os.File
	clusterState string
	settings     *rand.Rand
	throttled    sync.Mutex

	id             atomic.Uint64
	process        atomic.Pointer[os.Process]
	lastExit       atomic.Pointer[os.ProcessState]
	runsEtcd       atomic.Bool
	hasMemoryLimit atomic.Bool
	wasDamaged     atomic.Bool
	leaving        atomic.Bool
	killed         atomic.Bool
	gone           atomic.Bool
	snapshots      atomic.Int64 // received from retcd members
}

var created int

func newMember(p product, slot int, clusterState string) *member {
	created++
	m := &member{n: created, slot: slot, disk: newDisk(fmt.Sprint("/run/disk", created)), clusterState: clusterState, settings: seeded("settings", created)}
	m.runsEtcd.Store(p == etcd)
	m.createNamespace()
	m.issueCertificate()
	if conditions.freeTime > 0 {
		m.wrapper = interceptCalls(fmt.Sprintf("/run/%v.calls", m), m.freeingTime)
	}

	var err error
	m.log, err = os.Create(fmt.Sprintf("%s/%v.log", *outDir, m))
	must(err)

	m.client = newClient(m.url(clientPort), clientTLS())
	if conditions.proxy {
		m.proxyClient = newClient(m.address(proxyPort), nil)
	}
	return m
}

func newClient(endpoint string, security *tls.Config) *clientv3.Client {
	redial := grpc.ConnectParams{Backoff: backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1, MaxDelay: time.Second}, MinConnectTimeout: 3 * time.Second}
	options := []grpc.DialOption{grpc.WithConnectParams(redial), grpc.WithPerRPCCredentials(tokenCredentials{})}

	client, err := clientv3.New(clientv3.Config{Endpoints: []string{endpoint}, TLS: security, Logger: zap.NewNop(), DialOptions: options})
	must(err)
	return client
}

func (m *member) String() string { return fmt.Sprint("m", m.n) }

func (m *member) product() product {
	if m.runsEtcd.Load() {
		return etcd
	}
	return retcd
}

func (m *member) binary() string {
	if conditions.previous && m.slot == lastSlot() && m.product() == retcd {
		return previousBinary()
	}
	return m.product().binary()
}

// identityFlags returns the flags that the server and a restore have in common.
func (m *member) identityFlags() []string {
	var initial []string
	for _, other := range members() {
		initial = append(initial, fmt.Sprint(other, "=", other.url(peerPort)))
	}
	return []string{"--name", m.String(), "--data-dir", m.disk.path + "/data",
		"--initial-advertise-peer-urls", m.url(peerPort), "--initial-cluster", strings.Join(initial, ",")}
}

func (m *member) command() *exec.Cmd {
	prefix := "--"
	if m.product() == etcd && etcdVersion() == "3.5" {
		prefix = "--experimental-"
	}
	common := []string{m.binary(), "--initial-cluster-state", m.clusterState, "--strict-reconfig-check=false",
		"--listen-client-urls", m.url(clientPort), "--advertise-client-urls", m.url(clientPort), "--listen-peer-urls", m.url(peerPort),
		"--max-wals=2", fmt.Sprint("--snapshot-count=", snapshotCount), fmt.Sprint(prefix, "snapshot-catchup-entries=", catchUpEntries),
		prefix + "watch-progress-notify-interval=500ms"}
	if m.product() == retcd && isMixed() {
		common = append(common, "--compat-version="+etcdVersion())
	}

	settings := m.drawSettings()
	say("%v starts %s %s", m, m.binary(), strings.Join(settings, " "))
	return m.inNamespace(slices.Concat(m.wrapper, common, m.identityFlags(), m.tlsFlags(), authFlags(), settings, strings.Fields(*extraFlags))...)
}

func (m *member) drawSettings() (flags []string) {
	sometimes := func(percent int, name string, values ...int) bool {
		value := draw(m.settings, values...)
		isSet := m.settings.Intn(100) < percent && *vary && m.product() == retcd
		if isSet {
			flags = append(flags, fmt.Sprint(name, "=", value))
		}
		return isSet
	}

	m.hasMemoryLimit.Store(sometimes(80, "--memory-limit", memoryLimit))
	sometimes(20, "--max-unsynced-bytes", 0, 20000)
	sometimes(10, "--leader-priority", 0, 2)
	sometimes(10, "--backend-batch-limit", 5)
	return flags
}

func startWithOutput(cmd *exec.Cmd) io.Reader {
	output, err := cmd.StdoutPipe()
	must(err)
	cmd.Stderr = cmd.Stdout
	must(cmd.Start())
	return output
}

func (m *member) supervise() {
	for m.Lock(); !m.gone.Load(); m.Lock() {
		cmd, running := m.command(), m.product()
		output := startWithOutput(cmd)
		if conditions.millicores > 0 {
			m.limitCPU(cmd.Process)
		}
		m.killed.Store(false)
		m.process.Store(cmd.Process)
		m.Unlock()

		m.followLog(output, running)
		err := cmd.Wait()
		m.lastExit.Store(cmd.ProcessState)
		m.process.Store(nil)

		if m.endedBy(crashSignals...) {
			violation("crash", "%s on %v (%v); see %s", running, m, err, m.log.Name())
		}
		if !m.killed.Load() && !m.leaving.Load() {
			text, _ := os.ReadFile(m.log.Name())
			say("EXIT of %s on %v (%v): %q", running, m, err, text[max(0, len(text)-500):])
			count("unprovoked exits of " + string(running))
		}
		if !m.killed.Load() {
			time.Sleep(time.Second)
		}
	}
	m.Unlock()
}

// followLog saves the output of a process until it exits, and notes what a faulty member cannot be asked for.
func (m *member) followLog(output io.Reader, running product) {
	stepDown := func() {}
	for lines := bufio.NewReader(io.TeeReader(output, m.log)); ; {
		line, err := lines.ReadString('\n')
		switch {
		case err != nil:
			stepDown()
			return
		case running == etcd && strings.Contains(line, "became leader at term"):
			stepDown = etcdLeaders.begin(span{member: m, product: etcd})
		case strings.Contains(line, "became follower at term"):
			stepDown()
		case running == retcd && strings.Contains(line, `"sent database snapshot"`):
			for _, receiver := range without(members(), m) {
				if strings.Contains(line, fmt.Sprintf(`"%x"`, receiver.id.Load())) {
					count("snapshots sent by retcd")
					receiver.snapshots.Add(1)
				}
			}
		}
	}
}

func (m *member) endedBy(signals ...syscall.Signal) bool {
	return endedBy(m.lastExit.Load(), signals)
}

// crashSignals end a process that has a bug. retcd aborts on a panic.
var crashSignals = []syscall.Signal{syscall.SIGABRT, syscall.SIGBUS, syscall.SIGSEGV, syscall.SIGILL}

func endedBy(exit *os.ProcessState, signals []syscall.Signal) bool {
	status := exit.Sys().(syscall.WaitStatus)
	return status.Signaled() && slices.Contains(signals, status.Signal())
}

func (m *member) signal(s syscall.Signal) {
	if p := m.process.Load(); p != nil {
		p.Signal(s)
	}
}

// stop ends the process, and keeps it down while f runs. It sends SIGTERM, and SIGKILL after the grace period.
func (m *member) stop(grace time.Duration, f func()) {
	m.Lock()
	defer m.Unlock()
	if m.gone.Load() {
		return
	}

	m.killed.Store(true)
	if grace > 0 {
		m.signal(syscall.SIGTERM)
	}
	for start := time.Now(); m.process.Load() != nil; time.Sleep(5 * time.Millisecond) {
		if time.Since(start) >= grace {
			m.signal(syscall.SIGKILL)
			m.disk.with(func() { m.disk.epoch++ })
		}
	}
	f()
}

func (m *member) kill(f func()) { m.stop(0, f) }

// retire keeps a member that is down from starting again.
func (m *member) retire() {
	m.gone.Store(true)
	m.disk.erase()
	m.client.Close()
	if conditions.proxy {
		m.proxyClient.Close()
	}
}
