package main

// Replacing members.

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"regexp"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// listed returns the ID of m, or 0, and whether it is a learner.
func listed(m *member) (uint64, bool, error) {
	list, err := anyMember().client.MemberList(within(2 * time.Second))
	if err != nil {
		return 0, false, err
	}
	for _, entry := range list.Members {
		if entry.PeerURLs[0] == m.url(peerPort) {
			return entry.ID, entry.IsLearner, nil
		}
	}
	return 0, false, nil
}

// changeMembership repeats a request until the member list shows its effect.
func changeMembership(what string, m *member, done func(id uint64, isLearner bool) bool, request func(*clientv3.Client, uint64)) {
	until(fmt.Sprint(what, " ", m), func() error {
		id, isLearner, err := listed(m)
		if err != nil {
			return err
		}
		if !done(id, isLearner) {
			request(anyMember().client, id)
			return errors.New("not done")
		}
		m.id.Store(id)
		return nil
	})
	say("%s %v: done", what, m)
}

func addMember(p product, slot int, asLearner bool) {
	m := newMember(p, slot, "existing")
	changeMembership("add", m, func(id uint64, _ bool) bool { return id != 0 }, func(c *clientv3.Client, _ uint64) {
		add := c.MemberAdd
		if asLearner {
			add = c.MemberAddAsLearner
		}
		add(within(time.Second), []string{m.url(peerPort)})
	})

	launch(m)
	m.attachClients()
	changeMembership("promote", m, func(id uint64, isLearner bool) bool { return id != 0 && !isLearner },
		func(c *clientv3.Client, id uint64) { c.MemberPromote(within(time.Second), id) })
}

func removeMember(m *member) {
	m.leaving.Store(true)
	changeMembership("remove", m, func(id uint64, _ bool) bool { return id == 0 },
		func(c *clientv3.Client, id uint64) { c.MemberRemove(within(time.Second), id) })
}

// replaceRunning adds a learner, promotes it, and then removes the old member.
func replaceRunning(old *member) {
	addMember(old.product(), old.slot, true)
	removeMember(old)
	old.kill(old.retire)
}

// replaceLost erases a retcd member's disk, removes the member, and then adds another. The member is first started
// without its data or on a restored snapshot, which it must refuse. etcd makes no such promise.
func replaceLost(f fault, restores bool) {
	m := f.victim
	m.kill(func() {
		m.disk.erase()
		f.hold()

		if restores {
			restoreSnapshot(m)
		}
		checkRefusal(m, restores)
		m.retire()
	})

	removeMember(m)
	addMember(retcd, m.slot, draw(f.random, true, false))
}

func restoreSnapshot(m *member) {
	const path = "/run/snapshot.db"
	save := append(clientTLSFlags(), "--endpoints", without(members(), m)[0].url(clientPort), "snapshot", "save", path)
	if conditions.auth {
		save = append(save, "--user", rootUser+":"+password, "--dial-timeout", livenessTimeout.String())
	}

	mustRun(exec.Command(*retcdDir+"/etcdctl", save...))
	mustRun(exec.Command(*retcdDir+"/etcdutl", append([]string{"snapshot", "restore", path}, m.identityFlags()...)...))
}

var remedy = regexp.MustCompile("etcdctl member remove|data-dir used by this member must be removed")

// checkRefusal checks that a member names a remedy and exits. After a replacement, a restore results in another cluster
// ID. The member then waits instead, because its peers may be restored next.
func checkRefusal(m *member, isRestored bool) {
	cmd := m.command()
	output := startWithOutput(cmd)
	timeout := time.AfterFunc(livenessTimeout, func() { cmd.Process.Kill() })
	defer timeout.Stop()

	namesRemedy, waits := false, false
	for lines := bufio.NewScanner(io.TeeReader(output, m.log)); lines.Scan(); {
		namesRemedy = namesRemedy || remedy.MatchString(lines.Text())
		if isRestored && strings.Contains(lines.Text(), `"reason-code":"other-cluster"`) {
			waits = true
			cmd.Process.Kill()
		}
	}
	cmd.Wait()

	count("refusals checked")
	if !namesRemedy || !waits && !cmd.ProcessState.Exited() {
		violation("refusal", "%v lost its data, but did not refuse to run with a remedy (%v); see %s", m, cmd.ProcessState, m.log.Name())
	}
}
