package main

// Distance between members. They address their frames to a relay on the bridge, which passes them on later. That delays
// TCP's handshakes and acknowledgements too, and works on kernels without netem. Clients stay close to every member.

import (
	"net"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

const (
	tunDevice = "/dev/net/tun"
	// More than the socket buffers let the members have in flight.
	maxDelayedFrames = 20_000
	// The last byte of the destination address in an Ethernet frame with IPv4, which is the member's number.
	receiverOffset = 33
)

var relayAddress = net.HardwareAddr{2, 0, 0, 0, 2, 0}

type delayedFrame struct {
	bytes []byte
	due   time.Time
}

func startRelay() {
	tap := openTap("relay")
	run("ip link set relay master br0 txqueuelen %d up", maxDelayedFrames)

	queue := make(chan delayedFrame, maxDelayedFrames)
	go receiveFrames(tap, queue)
	go func() {
		for frame := range queue {
			time.Sleep(time.Until(frame.due))
			_, err := tap.Write(frame.bytes)
			must(err)
		}
	}()
}

func receiveFrames(tap *os.File, queue chan<- delayedFrame) {
	for buffer := make([]byte, 1<<16); ; {
		length, err := tap.Read(buffer)
		must(err)
		if length <= receiverOffset || !slices.Equal(buffer[:len(relayAddress)], relayAddress) {
			continue
		}

		frame := slices.Clone(buffer[:length])
		copy(frame, slices.Concat(hardwareAddress(int(frame[receiverOffset])), relayAddress))
		queue <- delayedFrame{bytes: frame, due: time.Now().Add(conditions.roundTrip / 2)}
	}
}

func openTap(name string) *os.File {
	descriptor, err := unix.Open(tunDevice, unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0)
	must(err)

	request, err := unix.NewIfreq(name)
	must(err)
	request.SetUint16(unix.IFF_TAP | unix.IFF_NO_PI)
	must(unix.IoctlIfreq(descriptor, unix.TUNSETIFF, request))

	return os.NewFile(uintptr(descriptor), name)
}
