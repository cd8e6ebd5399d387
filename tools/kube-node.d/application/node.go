package main

// The processes of a control-plane node. They have Kubernetes' default timeouts.

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/clientcmd"
)

// The API servers listen in the trial's own network namespace.
const token = "application"

const kubeconfigFormat = `{"current-context": "node", "contexts": [{"name": "node", "context": {"cluster": "node", "user": "node"}}],
"clusters": [{"name": "node", "cluster": {"server": "https://127.0.0.1:%d", "insecure-skip-tls-verify": true}}],
"users": [{"name": "node", "user": {"token": %q}}]}`

const pollInterval = 200 * time.Millisecond

var (
	namespaces = schema.GroupVersionResource{Version: "v1", Resource: "namespaces"}
	leases     = schema.GroupVersionResource{Group: "coordination.k8s.io", Version: "v1", Resource: "leases"}
)

type node struct {
	number              int
	binaries, directory string
}

func (n node) name() string { return fmt.Sprint("node", n.number) }

func (n node) file(name string) string { return filepath.Join(n.directory, name) }

func (n node) command(binary string, flags ...string) *exec.Cmd {
	command := exec.Command(filepath.Join(n.binaries, binary), flags...)
	command.Stderr = os.Stderr
	return command
}

// startAPIServer returns a client once the server has created its default namespace.
func (n node) startAPIServer(endpoints []string) *dynamic.DynamicClient {
	port := 6443 + n.number
	must(os.MkdirAll(n.directory, 0o700))
	must(os.WriteFile(n.file("tokens"), []byte(token+",admin,1,system:masters\n"), 0o600))
	must(os.WriteFile(n.file("kubeconfig"), fmt.Appendf(nil, kubeconfigFormat, port, token), 0o600))
	must(exec.Command("openssl", "ecparam", "-name", "prime256v1", "-genkey", "-noout", "-out", n.file("key")).Run())

	server := n.command("kube-apiserver",
		"--etcd-servers="+strings.Join(endpoints, ","),
		"--bind-address=127.0.0.1",
		"--advertise-address=127.0.0.1",
		fmt.Sprint("--secure-port=", port),
		"--cert-dir="+n.directory,
		"--token-auth-file="+n.file("tokens"),
		"--service-account-issuer=test",
		"--service-account-key-file="+n.file("key"),
		"--service-account-signing-key-file="+n.file("key"),
		"--service-cluster-ip-range=10.96.0.0/16",
		"--endpoint-reconciler-type=none",
	)
	go func() { log.Fatal("kube-apiserver has exited: ", server.Run()) }()

	config, err := clientcmd.BuildConfigFromFlags("", n.file("kubeconfig"))
	must(err)
	config.QPS = -1
	client := dynamic.NewForConfigOrDie(config)

	waitFor(client.Resource(namespaces), "default")
	return client
}

// startScheduler returns once the scheduler leads. It exits if it loses its leadership, and is then started again.
//
// Each scheduler has a Lease of its own, so that the result does not depend on which node happens to lead.
func (n node) startScheduler(client *dynamic.DynamicClient) {
	flags := []string{"--kubeconfig=" + n.file("kubeconfig"), "--secure-port=0", "--leader-elect-resource-name=" + n.name()}
	go func() {
		for ; ; time.Sleep(time.Second) {
			err := n.command("kube-scheduler", flags...).Run()
			n.report("demotion", time.Now(), fmt.Sprint("kube-scheduler has exited: ", err))
		}
	}()

	lease := client.Resource(leases).Namespace("kube-system")
	waitFor(lease, n.name())
	go n.reportRenewals(lease)
}

// reportRenewals shows that the scheduler leads, so that the next event waits for a scheduler that was started again.
func (n node) reportRenewals(leases dynamic.ResourceInterface) {
	for ; ; time.Sleep(time.Second) {
		text, _, _ := unstructured.NestedString(waitFor(leases, n.name()).Object, "spec", "renewTime")
		renewed, err := time.Parse(time.RFC3339Nano, text)
		must(err)
		n.report("renewed leadership", renewed, "")
	}
}

func waitFor(objects dynamic.ResourceInterface, name string) *unstructured.Unstructured {
	for ; ; time.Sleep(pollInterval) {
		if object, err := objects.Get(context.Background(), name, metav1.GetOptions{}); err == nil {
			return object
		}
	}
}
