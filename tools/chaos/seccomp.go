package main

// Delays a member's system calls, with seccomp's user notifications (Linux 5.19). The FUSE disk cannot do that, because
// munmap and the release of a file do not wait for it.

import (
	"fmt"
	"net"
	"os"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// `chaos intercept SOCKET BINARY ARGUMENT...` installs the filter, sends its listener to the socket, and runs the binary.
const interceptCommand = "intercept"

// The kernel's struct seccomp_notif.
type systemCall struct {
	id     uint64
	thread uint32
	_      uint32
	number uint32
	_      uint32
	_      uint64
	args   [6]uint64
}

// The kernel's struct seccomp_notif_resp.
type callResponse struct {
	id    uint64
	_     int64
	_     int32
	flags uint32
}

func execIntercepted(socketPath string, words []string) {
	// The filter belongs to one thread.
	runtime.LockOSThread()

	socket, err := unix.Socket(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	must(err)
	must(unix.Sendmsg(socket, []byte{0}, unix.UnixRights(installFilter()), &unix.SockaddrUnix{Name: socketPath}, 0))
	must(syscall.Exec(words[0], words, os.Environ()))
}

func installFilter() (listener int) {
	loadNumber := unix.SockFilter{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}
	rules := []unix.SockFilter{loadNumber}
	for number := range freeingCalls {
		rules = append(rules,
			unix.SockFilter{Code: unix.BPF_JMP | unix.BPF_JEQ, K: number, Jf: 1},
			unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF})
	}
	rules = append(rules, unix.SockFilter{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW})

	const flags = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
	program := unix.SockFprog{Len: uint16(len(rules)), Filter: &rules[0]}
	descriptor, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		must(fmt.Errorf("seccomp: %w; the condition slow-free needs Linux 5.19", errno))
	}
	return int(descriptor)
}

// interceptCalls returns the words to put before a command, so that its freeingCalls are delayed.
func interceptCalls(socketPath string, delay func(systemCall) time.Duration) []string {
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socketPath})
	must(err)

	go func() {
		for {
			go answerCalls(receiveListener(socket), delay)
		}
	}()
	return []string{ownBinary(), interceptCommand, socketPath}
}

func receiveListener(socket *net.UnixConn) *os.File {
	control := make([]byte, unix.CmsgSpace(4))
	_, _, _, _, err := socket.ReadMsgUnix(make([]byte, 1), control)
	must(err)

	messages, err := unix.ParseSocketControlMessage(control)
	must(err)
	descriptors, err := unix.ParseUnixRights(&messages[0])
	must(err)

	must(unix.SetNonblock(descriptors[0], true))
	return os.NewFile(uintptr(descriptors[0]), "seccomp")
}

// answerCalls returns when the process has exited.
func answerCalls(listener *os.File, delay func(systemCall) time.Duration) {
	defer listener.Close()
	raw, err := listener.SyscallConn()
	must(err)

	// A request fails if the call was interrupted, or its process killed.
	ioctl := func(request uintptr, argument unsafe.Pointer) (ok bool) {
		raw.Control(func(descriptor uintptr) {
			for errno := unix.EINTR; errno == unix.EINTR; ok = errno == 0 {
				_, _, errno = unix.Syscall(unix.SYS_IOCTL, descriptor, request, uintptr(argument))
			}
		})
		return ok
	}

	for awaitCall(raw) {
		var call systemCall
		if ioctl(unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&call)) {
			response := callResponse{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
			time.AfterFunc(delay(call), func() { ioctl(unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&response)) })
		}
	}
}

// awaitCall returns false if the process has exited. It waits in Go's poller, because the ioctl would block a thread.
func awaitCall(listener syscall.RawConn) bool {
	state := []unix.PollFd{{Events: unix.POLLIN}}
	hasEvent := func(descriptor uintptr) bool {
		state[0].Fd = int32(descriptor)
		ready, _ := unix.Poll(state, 0)
		return ready != 0
	}

	// Go's poller fails if a signal made the listener report an error. The caller's ioctl then does the waiting.
	if listener.Read(hasEvent) != nil {
		listener.Control(func(descriptor uintptr) { hasEvent(descriptor) })
	}
	return state[0].Revents&unix.POLLHUP == 0
}
