package main

// Each member has its own network namespace. A bridge connects them with each other and with the clients.

import (
	"fmt"
	"os/exec"
	"strings"
)

// run runs a command whose words are separated by spaces.
func run(format string, args ...any) {
	words := strings.Fields(fmt.Sprintf(format, args...))
	mustRun(exec.Command(words[0], words[1:]...))
}

func mustRun(cmd *exec.Cmd) {
	if out, err := cmd.CombinedOutput(); err != nil {
		must(fmt.Errorf("%v: %w: %s", cmd, err, out))
	}
}

func createBridge() {
	run("ip link add br0 address 02:00:00:00:01:00 type bridge")
	run("ip addr add 10.77.0.254/24 dev br0")
	run("ip link set br0 up")
}

func (m *member) url(port int) string { return fmt.Sprintf("http://10.77.0.%d:%d", m.n, port) }

func (m *member) inNamespace(words ...string) *exec.Cmd {
	return exec.Command("nsenter", append([]string{"--net=/run/netns/" + m.String()}, words...)...)
}

func (m *member) createNamespace() {
	run("ip netns add %v", m)
	run("ip link add v%v type veth peer name eth0 address 02:00:00:00:00:%02x netns %v", m, m.n, m)
	run("ip link set v%v master br0 up", m)
	run("ip -n %v addr add 10.77.0.%d/24 dev eth0", m, m.n)
	run("ip -n %v link set eth0 up", m)
	run("ip -n %v link set lo up", m)

	// As in production, a database must not fit into the socket buffers.
	mustRun(m.inNamespace("sh", "-c", "echo 4096 65536 262144 | tee /proc/sys/net/ipv4/tcp_[rw]mem"))
}

// link drops or passes the packets from m to other, by giving m a wrong or the right hardware address.
func (m *member) link(other *member, works bool) {
	run("ip -n %v neigh replace 10.77.0.%d dev eth0 lladdr 02:00:00:00:%s:%02x", m, other.n, map[bool]string{true: "00", false: "ff"}[works], other.n)
}

// throttle limits the traffic to m to 2 MB per second while hold runs.
func (m *member) throttle(hold func()) {
	m.throttled.Lock()
	defer m.throttled.Unlock()

	run("tc qdisc add dev v%v root tbf rate 16mbit burst 128kb latency 200ms", m)
	hold()
	run("tc qdisc del dev v%v root", m)
}

func (m *member) resetPeerConnections() {
	run("ss --net %v --kill --tcp state established ( sport = :2380 or dport = :2380 )", m)
}
