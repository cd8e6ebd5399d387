package main

// Checks that a faulty member does not exhaust the sound ones. No bound is a rate, so a busy machine cannot exceed one.

import (
	"fmt"
	"os"
	"time"
)

const (
	// These bursts fill the buffers of both a leader and a follower that have a memory limit.
	minBursts = 4
	// A database grows while a snapshot of it is sent. That must end during the further bursts, which have pauses.
	maxBursts  = 8
	burstPause = 10 * time.Second
	// The bound for etcd, and for retcd without a limit.
	maxMemory = 512 * mebibyte
)

type meter struct {
	member *member
	before diskUsage
}

type meters []meter

func startMeters(sound []*member) (all meters) {
	for _, m := range sound {
		all = append(all, meter{member: m, before: m.disk.usage()})
	}
	return all
}

// check reports whether all members are within the bounds, given the bytes that clients have written.
func (all meters) check(written int64) bool {
	ok := true
	for _, meter := range all {
		m, current := meter.member, meter.member.disk.usage()
		bound := func(kind string, used, allowed int64) {
			if used > allowed {
				violation(kind, "%v (%s) took %d MiB for %d MiB of writes; the bound is %d MiB",
					m, m.product(), used/mebibyte, written/mebibyte, allowed/mebibyte)
				ok = false
			}
		}

		// Each write is stored in the WAL and the database. A member may also receive a snapshot or defragment.
		bound("file growth", current.files-meter.before.files, 2*written+2*current.database+burstBytes)
		// A member may verify all its files once, and read entries and snapshots for its followers.
		bound("disk reads", current.read-meter.before.read, meter.before.files+3*written+4*current.database)
		if m.hasMemoryLimit.Load() {
			// The shares of the limit do not add up to it, and the allocator returns freed memory with a delay.
			bound("memory", m.memory(), 3*memoryLimit)
		} else {
			bound("memory", m.memory(), maxMemory)
		}
	}
	return ok
}

// exceeding returns the members on which a quantity has risen by more than the given bytes.
func (all meters) exceeding(bytes int64, quantity func(diskUsage) int64) (found []*member) {
	for _, meter := range all {
		if quantity(meter.member.disk.usage())-quantity(meter.before) > bytes {
			found = append(found, meter.member)
		}
	}
	return found
}

func (all meters) print(written int64) {
	for _, meter := range all {
		m, current := meter.member, meter.member.disk.usage()
		say("%v (%s) in MiB: written %d, read %d, database %d, files %d, memory %d", m, m.product(), written/mebibyte,
			(current.read-meter.before.read)/mebibyte, current.database/mebibyte, current.files/mebibyte, m.memory()/mebibyte)
	}
}

// memory returns the resident bytes without mapped files, or 0 if the member is down.
func (m *member) memory() int64 {
	var total, resident, shared int64
	if p := m.process.Load(); p != nil {
		text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/statm", p.Pid))
		fmt.Sscan(string(text), &total, &resident, &shared)
	}
	return (resident - shared) * int64(os.Getpagesize())
}

// checkResources writes in bursts until the databases stop growing.
func checkResources(sound []*member) {
	total, written := startMeters(sound), int64(0)
	defer func() { total.print(written) }()
	writeSmallBurst(sound)

	growing := sound
	for n := 1; ; n++ {
		burst := startMeters(growing)
		isComplete := writeLargeBurst(sound)
		written += burstBytes
		if !total.awaitEndOfReads(written) || !isComplete {
			return
		}
		if n < minBursts {
			continue
		}

		growing = burst.exceeding(burstBytes/2, func(u diskUsage) int64 { return u.database })
		if len(growing) == 0 {
			return
		}
		if n == maxBursts {
			violation("database growth", "the database of %v keeps growing despite compactions", growing)
			return
		}
		time.Sleep(burstPause)
	}
}

// awaitEndOfReads checks the bounds until the members stop reading. Reads that never stop exceed their bound.
func (all meters) awaitEndOfReads(written int64) bool {
	var sound []*member
	for _, meter := range all {
		sound = append(sound, meter.member)
	}

	for all.check(written) {
		idle := startMeters(sound)
		time.Sleep(time.Second)
		if len(idle.exceeding(mebibyte, func(u diskUsage) int64 { return u.read })) == 0 {
			return true
		}
	}
	return false
}
