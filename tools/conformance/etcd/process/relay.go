package process

// The framework's listeners are relayed to the process. A partition closes the connections between two members. The
// caller's process ID tells which member it is, also with TLS.

import (
	"context"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
)

type links struct {
	callers  sync.Map // for each incoming connection, the *Server that opened it, or nil for a client
	cutPeers sync.Map // by member ID
	isPaused atomic.Bool
}

func (s *Server) startRelays() {
	for _, listener := range s.Cfg.ClientListeners {
		go s.accept(listener, s.sockets.client)
	}
	for _, listener := range s.Cfg.PeerListeners {
		go s.accept(listener, s.sockets.peer)
	}
}

func (s *Server) closeRelays() {
	s.PauseSending()
	for _, listener := range slices.Concat(s.Cfg.ClientListeners, s.Cfg.PeerListeners) {
		listener.Close()
	}
	for connection := range s.links.callers.Range {
		connection.(net.Conn).Close()
	}
}

func (s *Server) accept(listener net.Listener, socket string) {
	for {
		incoming, err := listener.Accept()
		if err != nil {
			return
		}
		go s.relay(incoming, socket)
	}
}

func (s *Server) relay(incoming net.Conn, socket string) {
	defer incoming.Close()

	caller := callerOf(incoming)
	s.links.callers.Store(incoming, caller)
	defer s.links.callers.Delete(incoming)
	if s.isCutFrom(caller) {
		return
	}

	outgoing, err := s.dial(s.running, socket)
	if err != nil {
		return
	}
	go func() {
		io.Copy(outgoing, incoming)
		outgoing.Close()
	}()
	io.Copy(incoming, outgoing)
}

// dial waits until the process listens.
func (s *Server) dial(c context.Context, socket string) (net.Conn, error) {
	for ; ; time.Sleep(5 * time.Millisecond) {
		connection, err := net.Dial("unix", socket)
		if err == nil || c.Err() != nil || s.running.Err() != nil {
			return connection, err
		}
	}
}

// callerOf returns nil unless a member opened the connection.
func callerOf(connection net.Conn) (caller *Server) {
	raw, err := connection.(syscall.Conn).SyscallConn()
	if err != nil {
		return nil
	}

	raw.Control(func(descriptor uintptr) {
		if peer, err := syscall.GetsockoptUcred(int(descriptor), syscall.SOL_SOCKET, syscall.SO_PEERCRED); err == nil {
			found, _ := byProcessID.Load(int(peer.Pid))
			caller, _ = found.(*Server)
		}
	})
	return caller
}

func (s *Server) isCutFrom(caller *Server) bool {
	if caller == nil {
		return false
	}

	_, isCut := s.links.cutPeers.Load(caller.MemberID())
	return isCut || s.links.isPaused.Load() || caller.links.isPaused.Load()
}

func closeCutConnections() {
	for _, value := range byProcessID.Range {
		s := value.(*Server)
		for connection, caller := range s.links.callers.Range {
			if s.isCutFrom(caller.(*Server)) {
				connection.(net.Conn).Close()
			}
		}
	}
}

func (s *Server) CutPeer(id types.ID) {
	s.links.cutPeers.Store(id, true)
	closeCutConnections()
}

func (s *Server) PauseSending() {
	s.links.isPaused.Store(true)
	closeCutConnections()
}

func (s *Server) MendPeer(id types.ID) { s.links.cutPeers.Delete(id) }
func (s *Server) ResumeSending()       { s.links.isPaused.Store(false) }
