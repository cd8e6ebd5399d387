// Package example shows how to give each Go test its own etcd member. Copy startEtcd into your tests.
package example

import (
	"io"
	"net"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"
)

// startEtcd starts the `etcd` in PATH, and returns its client URL. The member and its data are removed when the test ends.
func startEtcd(t *testing.T) string {
	t.Helper()

	url := "http://" + freeAddress(t)
	member := exec.CommandContext(t.Context(), "etcd", "--data-dir", t.TempDir(), "--unsafe-no-fsync",
		"--listen-client-urls", url, "--advertise-client-urls", url,
		"--listen-peer-urls", "http://127.0.0.1:0", "--log-level", "error")
	member.Stderr = t.Output()
	if err := member.Start(); err != nil {
		t.Fatal(err)
	}
	// The end of the test's context kills the member, so Wait always returns an error.
	t.Cleanup(func() { _ = member.Wait() })

	deadline := time.Now().Add(30 * time.Second)
	for !isReady(url) {
		if time.Now().After(deadline) {
			t.Fatal("etcd is not ready after 30 seconds")
		}
		time.Sleep(10 * time.Millisecond)
	}
	return url
}

func freeAddress(t *testing.T) string {
	t.Helper()

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	return listener.Addr().String()
}

func isReady(url string) bool {
	client := http.Client{Timeout: time.Second}
	response, err := client.Get(url + "/readyz")
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// This test uses the JSON API, to need no module. With etcd's client, put the URL into clientv3.Config.Endpoints.
func TestFirstWrite(t *testing.T) {
	url := startEtcd(t)

	response, err := http.Post(url+"/v3/kv/put", "application/json", strings.NewReader(`{"key":"Zm9v","value":"YmFy"}`))
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()

	body, err := io.ReadAll(response.Body)
	if err != nil || !strings.Contains(string(body), `"revision":"2"`) {
		t.Fatalf("unexpected response %s: %v", body, err)
	}
}
