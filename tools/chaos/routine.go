package main

// The routine work of an operator. None of it is a fault.

import (
	"context"
	"io"
	"math/rand"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// The history that a routine compaction keeps, in revisions.
const retainedRevisions = 50

type task struct {
	name       string
	onFollower bool // and otherwise on the leader
	run        func(target *member) error
}

// routineTasks returns every task, in random order.
func routineTasks(r *rand.Rand) []task {
	all := []task{
		{name: "defragment the leader", run: defragment},
		{name: "defragment a follower", run: defragment, onFollower: true},
		{name: "compact", run: compact},
		{name: "save a snapshot", run: func(m *member) error { return readSnapshot(within(livenessTimeout), m) }},
		{name: "replace a follower", run: func(m *member) error { replaceRunning(m); return nil }, onFollower: true},
	}
	if conditions.tls {
		all = append(all, task{name: "renew certificates", run: renewCertificates})
	}
	return shuffled(r, all)
}

func (t task) perform(target *member) error {
	say("%s: %v (%s)", t.name, target, target.product())
	count("task " + t.name)

	err := t.run(target)
	if err != nil {
		say("%s failed: %v", t.name, err)
		count("tasks that failed")
	}
	return err
}

func defragment(m *member) error {
	_, err := maintenance(m).Defragment(within(livenessTimeout), &pb.DefragmentRequest{})
	return err
}

func compact(m *member) error {
	_, err := m.client.Compact(within(livenessTimeout), max(1, completeUntil()-retainedRevisions), clientv3.WithCompactPhysical())
	return err
}

func readSnapshot(c context.Context, m *member) error {
	stream, err := maintenance(m).Snapshot(c, &pb.SnapshotRequest{})
	for err == nil {
		_, err = stream.Recv()
	}

	if err == io.EOF {
		return nil
	}
	return err
}

func renewCertificates(*member) error {
	for _, m := range members() {
		m.renewCertificate()
	}
	return nil
}

// routineEpisode does every task once. Only safety is checked, because a busy machine also causes elections and timeouts.
func routineEpisode(r *rand.Rand, n int) {
	p := inTurn("routine placements", n, placements())
	for _, t := range routineTasks(r) {
		target := p.arrange(r)
		if t.onFollower {
			target = draw(r, without(members(), target)...)
		}
		t.perform(target)
	}
	settle()
}

// workDuringFaults does the routine work that the faults "defrag" and "replace" do not cover. Any of it may fail.
func workDuringFaults() {
	anyMember().issueCertificate()
	go readSnapshot(within(2*time.Second), anyMember())
	anyMember().client.Compact(within(time.Second), max(1, completeUntil()-500))
}
