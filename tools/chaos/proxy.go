package main

// Each member can have its own grpc-proxy, so that the checks still know which member a request went through.

import (
	"context"
	"fmt"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// superviseProxy runs the proxy until the member is retired.
func (m *member) superviseProxy() {
	log, err := os.Create(fmt.Sprintf("%s/%v-proxy.log", *outDir, m))
	must(err)
	defer log.Close()

	words := []string{productUnderTest().binary(), "grpc-proxy", "start", "--endpoints", m.url(clientPort),
		"--listen-addr", m.address(proxyPort), "--advertise-client-url", m.address(proxyPort)}

	for ; !m.gone.Load(); time.Sleep(time.Second) {
		cmd := m.inNamespace(append(words, clientTLSFlags()...)...)
		cmd.Stderr = log
		must(cmd.Start())

		release := context.AfterFunc(m.proxyClient.Ctx(), func() { cmd.Process.Kill() })
		err := cmd.Wait()
		if endedBy(cmd.ProcessState, crashSignals) {
			violation("crash", "the proxy of %v (%v); see %s", m, err, log.Name())
		}
		if release() {
			say("EXIT of the proxy of %v (%v); see %s", m, err, log.Name())
			count("unprovoked exits of a proxy")
		}
	}
}

// appClient returns the client that an application would use.
func (m *member) appClient() *clientv3.Client {
	if conditions.proxy {
		return m.proxyClient
	}
	return m.client
}
