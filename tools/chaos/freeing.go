package main

// A file system takes seconds to free gigabytes. The test's small database stands for such a file: the call that
// truncates a file, or drops its last name, descriptor or mapping, is delayed in proportion to the freed bytes.
//
// Nothing here may access the FUSE disk through the kernel, or the test could wait for itself while it exits.

import (
	"fmt"
	"os"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

type freeingCall struct {
	name       string
	freedBytes func(diskCall) int64
}

var freeingCalls = map[uint32]freeingCall{
	unix.SYS_CLOSE:     {name: "close", freedBytes: diskCall.freedByClose},
	unix.SYS_MUNMAP:    {name: "munmap", freedBytes: diskCall.freedByUnmap},
	unix.SYS_FTRUNCATE: {name: "ftruncate", freedBytes: diskCall.freedByTruncate},
	unix.SYS_UNLINKAT:  {name: "unlink", freedBytes: freedWithPathIn(1)},
	unix.SYS_RENAMEAT:  {name: "rename", freedBytes: freedWithPathIn(3)},
	unix.SYS_RENAMEAT2: {name: "rename", freedBytes: freedWithPathIn(3)},
}

func init() {
	// arm64 does not have these older calls.
	if runtime.GOARCH == "amd64" {
		freeingCalls[82] = freeingCall{name: "rename", freedBytes: freedWithPathIn(1)}
		freeingCalls[87] = freeingCall{name: "unlink", freedBytes: freedWithPathIn(0)}
	}
}

func (m *member) freeingTime(call systemCall) time.Duration {
	kind := freeingCalls[call.number]
	freed := kind.freedBytes(diskCall{systemCall: call, disk: m.disk})
	delay := conditions.freeTime * time.Duration(min(freed, coldBytes)) / coldBytes

	if freed >= mebibyte {
		say("%s on %v frees %d MiB in %v", kind.name, m, freed/mebibyte, delay.Round(time.Millisecond))
		count("slow calls of " + kind.name)
	}
	return delay
}

// A system call of a process that uses the disk.
type diskCall struct {
	systemCall
	disk *disk
}

// A descriptor or a mapping of a file on the disk.
type reference struct {
	ino       uint64
	isDeleted bool
	address   uint64 // of a mapping
}

const deletedSuffix = " (deleted)"

func (c diskCall) freedByClose() int64 {
	closed, ok := c.descriptor(fmt.Sprint(c.args[0]))
	if !ok || !closed.isDeleted || c.countReferences(closed.ino) > 1 {
		return 0
	}
	return c.disk.bytesFrom(closed.ino, 0)
}

func (c diskCall) freedByUnmap() int64 {
	start := c.args[0]
	length := c.args[1]
	if length < mebibyte {
		return 0
	}

	unmapped := filter(c.mappings(), func(r reference) bool { return r.isDeleted && start <= r.address && r.address < start+length })
	if len(unmapped) == 0 || c.countReferences(unmapped[0].ino) > len(unmapped) {
		return 0
	}
	return c.disk.bytesFrom(unmapped[0].ino, 0)
}

func (c diskCall) freedByTruncate() int64 {
	file, ok := c.descriptor(fmt.Sprint(c.args[0]))
	if !ok {
		return 0
	}
	return c.disk.bytesFrom(file.ino, int64(c.args[1]))
}

// freedWithPathIn is for the calls that remove the name in one of their arguments. It sees only absolute paths.
func freedWithPathIn(argument int) func(diskCall) int64 {
	return func(c diskCall) int64 {
		file := c.disk.lookUp(c.text(argument))
		if file == nil || c.countReferences(file.ino) > 0 {
			return 0
		}
		return c.disk.bytesFrom(file.ino, 0)
	}
}

func (c diskCall) procPath(name string) string { return fmt.Sprintf("/proc/%d/%s", c.thread, name) }

// text returns the string to which an argument points, or "" if the process is gone.
func (c diskCall) text(argument int) string {
	memory, err := os.Open(c.procPath("mem"))
	if err != nil {
		return ""
	}
	defer memory.Close()

	buffer := make([]byte, unix.NAME_MAX)
	memory.ReadAt(buffer, int64(c.args[argument]))
	return unix.ByteSliceToString(buffer)
}

func (c diskCall) descriptor(number string) (file reference, isOnDisk bool) {
	path, _ := os.Readlink(c.procPath("fd/" + number))
	if !strings.HasPrefix(path, c.disk.path+"/") {
		return file, false
	}
	file.isDeleted = strings.HasSuffix(path, deletedSuffix)

	info, _ := os.ReadFile(c.procPath("fdinfo/" + number))
	_, rest, _ := strings.Cut(string(info), "\nino:")
	_, err := fmt.Sscan(rest, &file.ino)
	return file, err == nil
}

func (c diskCall) mappings() (all []reference) {
	text, _ := os.ReadFile(c.procPath("maps"))
	for line := range strings.SplitSeq(string(text), "\n") {
		if strings.Contains(line, c.disk.path+"/") {
			// The fields are the address range, permissions, offset, device, inode and path.
			mapping := reference{isDeleted: strings.HasSuffix(line, deletedSuffix)}
			fmt.Sscanf(line, "%x-", &mapping.address)
			fmt.Sscan(strings.Fields(line)[4], &mapping.ino)
			all = append(all, mapping)
		}
	}
	return all
}

func (c diskCall) countReferences(ino uint64) int {
	all := c.mappings()
	entries, _ := os.ReadDir(c.procPath("fd"))
	for _, entry := range entries {
		if file, ok := c.descriptor(entry.Name()); ok {
			all = append(all, file)
		}
	}
	return len(filter(all, func(r reference) bool { return r.ino == ino }))
}

// lookUp returns nil unless the path names something on this disk.
func (d *disk) lookUp(path string) (found *object) {
	if relative, ok := strings.CutPrefix(path, d.path+"/"); ok {
		d.with(func() { found = d.root.find(strings.Split(relative, "/")...) })
	}
	return found
}

// bytesFrom returns the space that a file uses from an offset on.
func (d *disk) bytesFrom(ino uint64, offset int64) (used int64) {
	d.Lock()
	defer d.Unlock()

	if file := d.objects[ino].Value(); file != nil {
		for page := range file.pages {
			if page*pageSize >= offset {
				used += pageSize
			}
		}
	}
	return used
}
