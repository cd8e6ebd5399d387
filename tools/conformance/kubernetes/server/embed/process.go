// Package embed replaces etcd's package of that name, so that Kubernetes' tests run unmodified against
// the server binary in the directory that RETCD_BIN_DIR names.
package embed

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
)

// Process is a running server. It provides the methods of etcd's Etcd, EtcdServer and Cluster types.
type Process struct {
	Server *Process

	clientURL string
	kill      context.CancelFunc
	ready     chan struct{}
	exit      chan error
}

// Etcd is the name by which Kubernetes refers to a server.
type Etcd = Process

// StartEtcd returns when the server accepts requests, or has exited.
func StartEtcd(config *Config) (*Process, error) {
	running, kill := context.WithCancel(context.Background())
	command := exec.CommandContext(running, filepath.Join(os.Getenv("RETCD_BIN_DIR"), "etcd"), config.flags()...)
	log, err := command.StderrPipe()
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		kill()
		return nil, err
	}

	p := &Process{
		clientURL: config.AdvertiseClientUrls[0].String(),
		kill:      kill,
		ready:     make(chan struct{}),
		exit:      make(chan error),
	}
	p.Server = p

	go func() {
		defer close(p.exit)

		p.forwardLog(log)
		if err := command.Wait(); running.Err() == nil {
			p.exit <- fmt.Errorf("the server exited unexpectedly: %v", err)
		}
	}()

	select {
	case <-p.ready:
		return p, nil
	case err := <-p.exit:
		return nil, err
	}
}

// forwardLog copies the server log to standard error, and detects when the server is ready.
func (p *Process) forwardLog(log io.Reader) {
	setReady := sync.OnceFunc(func() { close(p.ready) })

	for records := bufio.NewScanner(log); records.Scan(); {
		fmt.Fprintln(os.Stderr, records.Text())
		if strings.Contains(records.Text(), "ready to serve client requests") {
			setReady()
		}
	}
}

// Close kills the server and waits for it to exit.
func (p *Process) Close() {
	p.kill()
	<-p.exit
}

func (p *Process) Stop()                        { p.Close() }
func (p *Process) ReadyNotify() <-chan struct{} { return p.ready }
func (p *Process) Err() <-chan error            { return p.exit }
func (p *Process) Cluster() *Process            { return p }
func (p *Process) ClientURLs() []string         { return []string{p.clientURL} }
