// Package process lets etcd's integration tests use the `etcd` binary in RETCD_BIN_DIR in place of an embedded server.
package process

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

// After this time, a process that ignores SIGTERM is killed.
const stopTimeout = 3 * time.Second

var (
	socketCount atomic.Int64
	byProcessID sync.Map
)

// Server is one run of a member's process.
type Server struct {
	// Always nil. It lets the tests of a server's internals compile, and integration.tsv excludes them.
	*etcdserver.EtcdServer

	Cfg Settings

	id      atomic.Uint64
	sockets sockets
	control *grpc.ClientConn
	links   links

	lastRecord string // of the log; may be read once the process has exited

	running context.Context
	stop    context.CancelFunc

	identified chan struct{}
	ready      chan struct{}
	exited     chan struct{}
}

func newSocket() string { return fmt.Sprint("127.0.0.1:", socketCount.Add(1)) }

// Start returns when the member knows its ID. It may not have a quorum yet.
func Start(settings Settings) (*Server, error) {
	s := &Server{
		Cfg:        settings,
		sockets:    sockets{client: newSocket(), peer: newSocket(), control: newSocket()},
		identified: make(chan struct{}),
		ready:      make(chan struct{}),
		exited:     make(chan struct{}),
	}
	s.running, s.stop = context.WithCancel(context.Background())

	var err error
	s.control, err = grpc.NewClient("passthrough:///"+s.sockets.control, grpc.WithContextDialer(s.dial),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		return nil, err
	}

	command := exec.CommandContext(s.running, filepath.Join(os.Getenv("RETCD_BIN_DIR"), "etcd"), settings.flags(s.sockets)...)
	command.Cancel = func() error { return command.Process.Signal(syscall.SIGTERM) }
	command.WaitDelay = stopTimeout
	log, err := command.StderrPipe()
	if err != nil {
		return nil, err
	}
	if err := command.Start(); err != nil {
		return nil, err
	}
	byProcessID.Store(command.Process.Pid, s)

	s.startRelays()
	go s.supervise(command, log)

	select {
	case <-s.identified:
		return s, nil
	case <-s.exited:
		return nil, fmt.Errorf("the server did not start (%v): %s", command.ProcessState, s.lastRecord)
	}
}

func (s *Server) supervise(command *exec.Cmd, log io.Reader) {
	s.forwardLog(log)
	command.Wait()

	// retcd aborts on a panic, which a test with several members might not notice.
	signal := command.ProcessState.Sys().(syscall.WaitStatus).Signal()
	if signal == syscall.SIGABRT || signal == syscall.SIGSEGV || signal == syscall.SIGBUS {
		panic(fmt.Sprintf("member %s crashed: %v", s.Cfg.Name, signal))
	}

	s.stop()
	s.closeRelays()
	s.control.Close()
	close(s.exited)
}

// forwardLog passes the server log to the test, and notes the member's ID and readiness.
func (s *Server) forwardLog(log io.Reader) {
	setIdentified := sync.OnceFunc(func() { close(s.identified) })
	setReady := sync.OnceFunc(func() { close(s.ready) })

	for lines := bufio.NewReader(log); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			return
		}
		s.lastRecord = strings.TrimSpace(line)
		s.Cfg.Logger.Info(s.lastRecord)

		var record struct {
			Message string `json:"msg"`
			ID      string `json:"local-member-id"`
		}
		if json.Unmarshal([]byte(line), &record) != nil {
			continue
		}

		// A member that refuses to start can name its ID in earlier records.
		if id, _ := types.IDFromString(record.ID); id != 0 && record.Message == "starting etcd server" {
			s.id.Store(uint64(id))
			setIdentified()
		}
		if record.Message == "ready to serve client requests" {
			setReady()
		}
	}
}

// HardStop disconnects the member first, so that it cannot transfer leadership.
func (s *Server) HardStop() {
	s.closeRelays()
	s.stop()
	<-s.exited
}

func (s *Server) MemberID() types.ID           { return types.ID(s.id.Load()) }
func (s *Server) ReadyNotify() <-chan struct{} { return s.ready }
func (s *Server) StopNotify() <-chan struct{}  { return s.exited }
