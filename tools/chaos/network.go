package main

// Each member has its own network namespace. A bridge connects them with each other and with the clients.

import (
	"fmt"
	"net"
	"os/exec"
	"strings"
)

const (
	clientPort = 2379
	peerPort   = 2380
	proxyPort  = 23790
)

var unusedAddress = net.HardwareAddr{2, 0, 0, 0, 0xff, 0}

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

func hardwareAddress(n int) net.HardwareAddr { return net.HardwareAddr{2, 0, 0, 0, 0, byte(n)} }

func (m *member) ip() string { return fmt.Sprint("10.77.0.", m.n) }

func (m *member) address(port int) string { return fmt.Sprint(m.ip(), ":", port) }

func (m *member) url(port int) string {
	if conditions.tls {
		return "https://" + m.address(port)
	}
	return "http://" + m.address(port)
}

func (m *member) inNamespace(words ...string) *exec.Cmd {
	return exec.Command("nsenter", append([]string{"--net=/run/netns/" + m.String()}, words...)...)
}

func (m *member) createNamespace() {
	run("ip netns add %v", m)
	run("ip link add v%v type veth peer name eth0 address %v netns %v", m, hardwareAddress(m.n), m)
	run("ip link set v%v master br0 up", m)
	run("ip -n %v addr add %s/24 dev eth0", m, m.ip())
	run("ip -n %v link set eth0 up", m)
	run("ip -n %v link set lo up", m)

	// As in production, a database must not fit into the socket buffers. Distance needs larger ones for the same rate.
	bufferBytes := 256<<10 + (16<<10)*conditions.roundTrip.Milliseconds()
	mustRun(m.inNamespace("sh", "-c", fmt.Sprintf("echo 4096 65536 %d | tee /proc/sys/net/ipv4/tcp_[rw]mem", bufferBytes)))
}

// link drops or passes the packets from m to other, by giving m a wrong or the right hardware address.
func (m *member) link(other *member, works bool) {
	nextHop := hardwareAddress(other.n)
	if !works {
		nextHop = unusedAddress
	} else if conditions.roundTrip > 0 {
		nextHop = relayAddress
	}
	run("ip -n %v neigh replace %s dev eth0 lladdr %v", m, other.ip(), nextHop)
}

func (m *member) linkToAll() {
	for _, other := range without(members(), m) {
		m.link(other, true)
		other.link(m, true)
	}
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
	run("ss --net %v --kill --tcp state established ( sport = :%d or dport = :%d )", m, peerPort, peerPort)
}
