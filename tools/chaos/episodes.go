package main

// An episode arranges a placement, injects faults, and ends them.

import (
	"fmt"
	"math/rand"
	"slices"
	"strings"
	"sync"
	"time"
)

// Each function gets the number of earlier episodes of its kind.
var episodes = map[string]func(r *rand.Rand, n int){
	"overlap": overlapEpisode,
	"routine": routineEpisode,
	"stall":   stallEpisode,
	"slow":    slowEpisode,
	"single":  singleEpisode,
	"batch":   batchEpisode,
}

func mayContinue() bool { return *keepGoing || !failed() }

func runEpisodes() {
	kinds := strings.Split(*episodeNames, ",")
	for turn, start := 0, time.Now(); time.Since(start) < *duration && mayContinue(); turn++ {
		kind := kinds[turn%len(kinds)]
		n := count(kind+" episodes") - 1
		say("EPISODE %s %d", kind, n)

		episodes[kind](seeded(kind, n), n)
		checkLeases()
	}
}

// failLeaders checks that the other members accept writes while a fault of the leader lasts.
func failLeaders() {
	r, all := seeded("leaders"), placements()
	for n, name := range shuffled(r, []string{"down", "pause", "isolate", "stall"}) {
		if !mayContinue() {
			return
		}
		victim := all[n%len(all)].arrange(r)
		hold := func() { checkAvailability(without(members(), victim)) }
		fault{name: name, victim: victim, random: r, files: allFiles, hold: hold}.inject()
		settle()
	}
}

// overlapEpisode injects several short faults, which may leave no quorum.
func overlapEpisode(r *rand.Rand, n int) {
	inTurn("overlap placements", n, placements()).arrange(r)
	busy.Store(true)
	defer busy.Store(false)

	var active sync.WaitGroup
	drawn := map[string]bool{}
	for range 2 + r.Intn(5) {
		name, own := draw(r, strings.Split(*faultNames, ",")...), fork(r)
		if !mayOverlap(name, drawn) {
			continue
		}
		drawn[name] = true
		active.Go(func() { injectBriefly(name, own) })
	}

	time.Sleep(upTo(r, 5*time.Second))
	workDuringFaults()
	active.Wait()
	settle()

	// Damage can go unnoticed until the member runs etcd, or has no retcd peer left.
	for _, m := range members() {
		if isMixed() && m.wasDamaged.Load() {
			replaceRunning(m)
			settle()
		}
	}
}

// mayOverlap allows one replacement and one damage per episode. A repair needs a retcd peer that stays.
func mayOverlap(name string, drawn map[string]bool) bool {
	if name != "replace" && name != "damage" {
		return true
	}
	if name == "damage" && len(retcd.members()) < 2 {
		return false
	}
	return !drawn[name] && !(isMixed() && (drawn["replace"] || drawn["damage"]))
}

func injectBriefly(name string, r *rand.Rand) {
	time.Sleep(upTo(r, 5*time.Second))
	victim := draw(r, leader(), draw(r, members()...))
	if name == "damage" && victim.product() == etcd {
		// etcd does not repair itself.
		victim = draw(r, retcd.members()...)
	}

	fault{
		name:   name,
		victim: victim,
		random: r,
		files:  draw(r, allFiles, draw(r, stallableFiles...), draw(r, stallableFiles...)),
		delay:  draw[time.Duration](r, 30, 150, 600) * time.Millisecond,
		hold:   func() { time.Sleep(upTo(r, 7*time.Second)) },
	}.inject()
}

type stallCase struct {
	leader   product
	follower product // the victim, or empty if that is the leader
	files    string
}

// stallCases returns the combinations in which the leader or the victim runs retcd.
func stallCases() (all []stallCase) {
	for _, files := range stallableFiles {
		all = append(all, stallCase{leader: retcd, files: files})
		for _, leader := range products() {
			for _, follower := range products() {
				if leader == retcd || follower == retcd {
					all = append(all, stallCase{leader: leader, follower: follower, files: files})
				}
			}
		}
	}
	return filter(all, func(c stallCase) bool { return slices.ContainsFunc(placements(), c.fits) })
}

func (c stallCase) fits(p placement) bool {
	return p.leader == c.leader && (c.follower == "" || p.hasFollower(c.follower))
}

// stallEpisode stalls one disk for several Raft snapshots.
func stallEpisode(r *rand.Rand, n int) {
	shrinkDatabases()
	c := inTurn("stall cases", n, stallCases())
	victim := draw(r, filter(placements(), c.fits)...).arrange(r)
	if c.follower != "" {
		victim = draw(r, without(c.follower.members(), victim)...)
	}

	sound := without(members(), victim)
	fault{name: "stall", victim: victim, files: c.files, hold: func() {
		checkAvailability(sound)
		checkResources(sound)
		checkAvailability(sound)
	}}.inject()
	settle()
}

// slowEpisode slows down some disks for longer than the TTL of the renewed leases.
func slowEpisode(r *rand.Rand, n int) {
	all := placements()
	p := inTurn("slow placements", n, all)
	victims, current := inTurn(fmt.Sprint("slow victims", p), n/len(all), []string{"one", "followers", "all"}), p.arrange(r)

	// A quorum must still answer within the election timeout.
	slow, delay := members(), 400*time.Millisecond+upTo(r, 250*time.Millisecond)
	switch victims {
	case "one":
		slow, delay = []*member{draw(r, slow...)}, upTo(r, 2*time.Second)
	case "followers":
		slow = without(slow, current)
	}

	// The WAL alone comes first, because a slow database exempts an etcd member from the check of renewed leases.
	meters := startMeters(without(members(), slow...))
	for _, files := range []string{walFiles, allFiles} {
		var active []fault
		for _, m := range slow {
			active = append(active, fault{name: "slow", victim: m, files: files, delay: delay})
		}
		injectAll(active, func() { time.Sleep(keptTTL + 2*renewalInterval) })
	}
	meters.check(0)
	settle()
}

// batchEpisode saturates a retcd member with transactions while the other members' databases are a little slow. In a
// mixed cluster, etcd leads. No renewed lease may expire.
func batchEpisode(r *rand.Rand, n int) {
	suitable := filter(placements(), func(p placement) bool { return p.leader == etcd || !isMixed() })
	current := inTurn("batch placements", n, suitable).arrange(r)
	via := draw(r, without(retcd.members(), current)...)

	var active []fault
	for _, m := range without(members(), via) {
		active = append(active, fault{name: "busy-disk", victim: m})
	}
	injectAll(active, func() { writeBatches(via, keptTTL+2*renewalInterval) })
	settle()

	compactEverywhere()
	shrinkDatabases()
}

// singleEpisode injects one kind of fault into a minority. The others must stay available, and no member may get a
// snapshot that it does not need.
func singleEpisode(r *rand.Rand, n int) {
	inTurn("single placements", n, placements()).arrange(r)
	name := inTurn("single faults", n, []string{"down", "stop", "pause", "isolate", "throttle", "reset", "empty", "restore"})
	victims := shuffled(r, members())[:1+r.Intn(max(1, (*size-1)/2))]
	if name == "empty" || name == "restore" {
		victims = []*member{draw(r, retcd.members()...)}
	}

	original, sound := members(), without(members(), victims...)
	_, before := awaitLeader()
	for _, m := range original {
		m.snapshots.Store(0)
	}

	var active []fault
	for _, m := range victims {
		active = append(active, fault{name: name, victim: m, random: fork(r)})
	}
	injectAll(active, func() {
		meters := startMeters(sound)
		checkAvailability(sound)
		time.Sleep(upTo(r, draw(r, 2*time.Second, 16*time.Second)))
		meters.check(0)
	})
	settle()

	_, after := awaitLeader()
	for _, m := range members() {
		needed := int64(0)
		isBehind := slices.Contains(victims, m) && after.RaftIndex-before.RaftAppliedIndex > catchUpEntries
		if isBehind || !slices.Contains(original, m) {
			// Each leader may send one.
			needed = 1 + int64(after.RaftTerm-before.RaftTerm)
		}
		if sent := m.snapshots.Load(); sent > needed {
			violation("needless snapshot", "%v was sent %d snapshots, and needed at most %d", m, sent, needed)
		}
	}
}
