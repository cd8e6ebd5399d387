package main

// Which members run etcd, and which product leads.

import (
	"cmp"
	"fmt"
	"math/rand"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

type product string

const (
	retcd product = "retcd"
	etcd  product = "etcd"
)

func isMixed() bool { return *etcdRelease != "" || conditions.etcdLeader }

// etcdVersion returns the release of the etcd members, which a comparison has even without -etcd.
func etcdVersion() string { return cmp.Or(*etcdRelease, "3.7") }

func products() []product {
	if isMixed() {
		return []product{retcd, etcd}
	}
	return []product{retcd}
}

var binaries = map[product]string{}

func (p product) binary() string { return binaries[p] }

func previousBinary() string { return filepath.Join(*previousDir, "etcd") }

func initialProduct(slot int) product {
	if isTrial() {
		return trialProduct(slot)
	}
	return inTurn("products", slot, products())
}

// findBinaries resolves -etcd and -bin.
func findBinaries() error {
	binaries[etcd] = filepath.Join(*releasesDir, etcdVersion(), "etcd")

	for dir := range strings.SplitSeq(*retcdDir, ",") {
		path := filepath.Join(dir, "etcd")
		version, err := exec.Command(path, "--version").Output()
		if err != nil {
			return fmt.Errorf("%w; check -bin", err)
		}

		if strings.Contains(string(version), "retcd") {
			binaries[retcd] = path
			*retcdDir = dir
		} else {
			binaries[etcd] = path
			*etcdRelease = string(regexp.MustCompile(`3\.\d+`).Find(version))
		}
	}
	return nil
}

func (p product) members() []*member {
	return filter(members(), func(m *member) bool { return m.product() == p })
}

type placement struct {
	etcdMembers int
	leader      product
}

func placements() (all []placement) {
	if !isMixed() {
		return []placement{{leader: retcd}}
	}
	for n := 1; n < *size; n++ {
		all = append(all, placement{etcdMembers: n, leader: retcd}, placement{etcdMembers: n, leader: etcd})
	}
	return all
}

func (p placement) hasFollower(of product) bool {
	number := p.etcdMembers
	if of == retcd {
		number = *size - p.etcdMembers
	}
	return number > 1 || number == 1 && p.leader != of
}

// arrange switches binaries and transfers leadership as needed. It returns the leader.
func (p placement) arrange(parent *rand.Rand) (current *member) {
	// The number of draws depends on the cluster's state, which must not affect the caller's draws.
	r := fork(parent)
	for len(etcd.members()) < p.etcdMembers {
		switchBinary(draw(r, retcd.members()...), etcd)
	}
	for len(etcd.members()) > p.etcdMembers {
		switchBinary(draw(r, etcd.members()...), retcd)
	}

	until(fmt.Sprint("a leader that runs ", p.leader), func() error {
		if current, _ = awaitLeader(); current.product() == p.leader {
			return nil
		}
		target := draw(r, p.leader.members()...)
		_, err := current.client.MoveLeader(within(3*time.Second), target.id.Load())
		current = target
		return err
	})

	say("retcd on %v, etcd on %v, %v leads", retcd.members(), etcd.members(), current)
	count(fmt.Sprintf("placements with %d etcd members, led by %s", p.etcdMembers, p.leader))
	return current
}

func switchBinary(m *member, to product) {
	m.stop(2*time.Second, func() { m.runsEtcd.Store(to == etcd) })
	settle()
}
