package main

// A member's process, which is restarted when it exits, as systemd would.

import (
	"bufio"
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
	disk         *disk
	client       *clientv3.Client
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

func newMember(p product, clusterState string) *member {
	created++
	m := &member{n: created, disk: newDisk(fmt.Sprint("/run/disk", created)), clusterState: clusterState, settings: seeded("settings", created)}
	m.runsEtcd.Store(p == etcd)
	m.createNamespace()

	var err error
	m.log, err = os.Create(fmt.Sprintf("%s/%v.log", *outDir, m))
	must(err)

	redial := grpc.ConnectParams{Backoff: backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 1, MaxDelay: time.Second}, MinConnectTimeout: 3 * time.Second}
	m.client, err = clientv3.New(clientv3.Config{Endpoints: []string{m.url(2379)}, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithConnectParams(redial)}})
	must(err)
	return m
}

func (m *member) String() string { return fmt.Sprint("m", m.n) }

func (m *member) product() product {
	if m.runsEtcd.Load() {
		return etcd
	}
	return retcd
}

// identityFlags returns the flags that the server and a restore have in common.
func (m *member) identityFlags() []string {
	var initial []string
	for _, other := range members() {
		initial = append(initial, fmt.Sprint(other, "=", other.url(2380)))
	}
	return []string{"--name", m.String(), "--data-dir", m.disk.path + "/data",
		"--initial-advertise-peer-urls", m.url(2380), "--initial-cluster", strings.Join(initial, ",")}
}

func (m *member) command() *exec.Cmd {
	prefix := "--"
	if m.product() == etcd && *etcdRelease == "3.5" {
		prefix = "--experimental-"
	}
	common := []string{m.product().binary(), "--initial-cluster-state", m.clusterState, "--strict-reconfig-check=false",
		"--listen-client-urls", m.url(2379), "--advertise-client-urls", m.url(2379), "--listen-peer-urls", m.url(2380),
		"--max-wals=2", fmt.Sprint("--snapshot-count=", snapshotCount), fmt.Sprint(prefix, "snapshot-catchup-entries=", catchUpEntries),
		prefix + "watch-progress-notify-interval=500ms"}
	if m.product() == retcd && isMixed() {
		common = append(common, "--compat-version="+*etcdRelease)
	}

	settings := m.drawSettings()
	say("%v starts %s %s", m, m.product(), strings.Join(settings, " "))
	return m.inNamespace(slices.Concat(common, m.identityFlags(), settings, strings.Fields(*extraFlags))...)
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
		m.killed.Store(false)
		m.process.Store(cmd.Process)
		m.Unlock()

		m.followLog(output, running)
		err := cmd.Wait()
		m.lastExit.Store(cmd.ProcessState)
		m.process.Store(nil)

		// retcd aborts on a panic.
		if m.endedBy(syscall.SIGABRT, syscall.SIGBUS, syscall.SIGSEGV, syscall.SIGILL) {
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
	status := m.lastExit.Load().Sys().(syscall.WaitStatus)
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
}
