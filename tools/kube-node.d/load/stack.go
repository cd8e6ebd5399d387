package main

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
)

const (
	storeURL = "http://127.0.0.1:2379"
	peerURL  = "http://127.0.0.1:2380"
	// The address that the API server gives as its own must not be loopback; nothing is sent there.
	advertised = "192.0.2.1"
	token      = "secret"
)

// stack is a store and an API server on it.
type stack struct {
	store, server *exec.Cmd
	client        *kubernetes.Clientset
}

// start returns when both answer.
func start(ctx context.Context, folder, store, apiserver string, flags []string) (*stack, error) {
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return nil, err
	}
	s := &stack{}
	var err error
	if s.store, err = run(folder, "store", store, "--data-dir", filepath.Join(folder, "data"), "--log-level", "warn",
		"--listen-client-urls", storeURL, "--advertise-client-urls", storeURL,
		"--listen-peer-urls", peerURL, "--initial-advertise-peer-urls", peerURL, "--initial-cluster", "default="+peerURL); err != nil {
		return nil, err
	}
	if err := until(ctx, func() error { return get(storeURL + "/health") }); err != nil {
		s.stop()
		return nil, fmt.Errorf("the store does not answer, see %s: %w", folder, err)
	}
	if err := s.startServer(ctx, folder, apiserver, flags); err != nil {
		s.stop()
		return nil, fmt.Errorf("the API server does not answer, see %s: %w", folder, err)
	}
	return s, nil
}

func (s *stack) startServer(ctx context.Context, folder, program string, flags []string) error {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		return err
	}
	keyFile, tokens := filepath.Join(folder, "accounts.key"), filepath.Join(folder, "tokens")
	block := &pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}
	if err := os.WriteFile(keyFile, pem.EncodeToMemory(block), 0o600); err != nil {
		return err
	}
	if err := os.WriteFile(tokens, []byte(token+`,load,1,"system:masters"`), 0o600); err != nil {
		return err
	}
	// No controller makes service accounts here.
	if s.server, err = run(folder, "apiserver", program, append([]string{"--etcd-servers", storeURL,
		"--cert-dir", folder, "--bind-address", "127.0.0.1", "--advertise-address", advertised,
		"--service-account-issuer", "https://kubernetes.default.svc", "--service-account-signing-key-file", keyFile,
		"--service-account-key-file", keyFile, "--service-cluster-ip-range", "198.51.100.0/24", "--token-auth-file", tokens,
		"--disable-admission-plugins", "ServiceAccount"}, flags...)...); err != nil {
		return err
	}
	config := &rest.Config{Host: "https://127.0.0.1:6443", BearerToken: token, QPS: -1}
	config.TLSClientConfig.Insecure = true
	config.ContentType = "application/vnd.kubernetes.protobuf"
	config.AcceptContentTypes = config.ContentType
	if s.client, err = kubernetes.NewForConfig(config); err != nil {
		return err
	}
	return until(ctx, func() error { return s.client.RESTClient().Get().AbsPath("/readyz").Do(ctx).Error() })
}

func (s *stack) stop() {
	for _, process := range []*exec.Cmd{s.server, s.store} {
		if process != nil {
			_ = process.Process.Kill()
			_ = process.Wait()
		}
	}
}

// run starts a program whose output goes into a file.
func run(folder, name, program string, arguments ...string) (*exec.Cmd, error) {
	log, err := os.Create(filepath.Join(folder, name+".log"))
	if err != nil {
		return nil, err
	}
	defer log.Close()
	command := exec.Command(program, arguments...)
	command.Stdout, command.Stderr = log, log
	return command, command.Start()
}

// until repeats something for up to a minute, until it succeeds.
func until(ctx context.Context, try func() error) error {
	end := time.Now().Add(time.Minute)
	for {
		err := try()
		if err == nil || ctx.Err() != nil || time.Now().After(end) {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

func get(url string) error {
	answer, err := http.Get(url)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, answer.Status)
	}
	return nil
}

// usage is what the two processes have used since they began.
type usage struct{ storeCPU, storeWritten, storeSwitches, storePeakKiB, serverCPU float64 }

func (s *stack) usage() usage {
	store, server := s.store.Process.Pid, s.server.Process.Pid
	return usage{
		storeCPU:      processorSeconds(store),
		storeWritten:  field(fmt.Sprintf("/proc/%d/io", store), "write_bytes:"),
		storeSwitches: switches(store),
		storePeakKiB:  field(fmt.Sprintf("/proc/%d/status", store), "VmHWM:"),
		serverCPU:     processorSeconds(server),
	}
}

func (u usage) since(earlier usage) usage {
	return usage{u.storeCPU - earlier.storeCPU, u.storeWritten - earlier.storeWritten, u.storeSwitches - earlier.storeSwitches,
		u.storePeakKiB, u.serverCPU - earlier.serverCPU}
}

// processorSeconds reads user and system time, the 14th and 15th value; the second one can hold blanks.
func processorSeconds(process int) float64 {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", process))
	values := strings.Fields(string(text[strings.LastIndexByte(string(text), ')')+1:]))
	if len(values) < 13 {
		return 0
	}
	user, _ := strconv.ParseFloat(values[11], 64)
	system, _ := strconv.ParseFloat(values[12], 64)
	const ticksPerSecond = 100
	return (user + system) / ticksPerSecond
}

// switches counts how often a thread of the process gave its core away, to wait for something.
func switches(process int) float64 {
	total := 0.0
	threads, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/status", process))
	for _, thread := range threads {
		total += field(thread, "voluntary_ctxt_switches:")
	}
	return total
}

// field reads a number of a file of names and values; 0 if there is none.
func field(file, name string) float64 {
	text, _ := os.ReadFile(file)
	for line := range strings.Lines(string(text)) {
		if values := strings.Fields(line); len(values) > 1 && values[0] == name {
			value, _ := strconv.ParseFloat(values[1], 64)
			return value
		}
	}
	return 0
}
