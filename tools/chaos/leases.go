package main

// The clients that hold leases, and two checks: no lease expires before an acknowledged renewal's send time plus its
// TTL, and no lease expires while it is renewed through a member that reaches a quorum.

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand"
	"slices"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	leasePrefix     = "lease/"
	shortTTL        = 3 * time.Second
	keptTTL         = 12 * time.Second
	renewalInterval = keptTTL / 4
	leasesPerStream = 30
	// A longer time between two acknowledgements counts as an outage.
	maxGap = 5 * time.Second
	// The servers' timeout for a proposal, with the default election timeout.
	requestTimeout = 7 * time.Second
)

// The fields that change are guarded by lock.
type lease struct {
	id       clientv3.LeaseID
	key      string
	keeper   *member         // through which it is renewed continuously, if it is
	promised period          // from the send time of the last acknowledged grant or renewal, for its TTL
	sent     []time.Duration // when the keeper's renewals were sent
	ended    time.Duration   // when a client first learned that it is gone, or 0
}

var (
	leases       = map[string]*lease{}           // those that are not checked yet, by key
	writeTimes   []time.Duration                 // when any member acknowledged a probe
	contactTimes = map[*member][]time.Duration{} // when each member acknowledged a probe or a renewal
	lostLeases   atomic.Int64                    // those that ended although their keeper stayed in the cluster
)

// grant returns a lease with one key, or nil. It also returns nil if the key may be missing.
func grant(m *member, ttl, timeout time.Duration) *lease {
	sent := now()
	r, err := m.client.Grant(within(timeout), int64(ttl.Seconds()))
	if err != nil {
		return nil
	}

	l := &lease{id: r.ID, key: fmt.Sprint(leasePrefix, serial.Add(1)), promised: period{from: sent, to: sent + ttl}}
	locked(func() { leases[l.key] = l })
	if _, err := m.client.Put(within(timeout), l.key, unique(), clientv3.WithLease(l.id)); err != nil {
		return nil
	}
	return l
}

// noteResponse records the response to a renewal. The caller holds lock.
func (l *lease) noteResponse(sent time.Duration, ttlSeconds int64) {
	if ttlSeconds <= 0 {
		l.noteEnd()
		return
	}
	count("renewals")
	l.promised = period{from: sent, to: sent + time.Duration(ttlSeconds)*time.Second}
}

func (l *lease) noteEnd() {
	if l.ended != 0 {
		return
	}

	l.ended = now()
	if l.keeper != nil && !l.keeper.leaving.Load() {
		lostLeases.Add(1)
	}
}

// useShortLeases renews each lease a few times through any member, sometimes too late, and then abandons it.
func useShortLeases() {
	for ; !stopping.Load(); nap(300 * time.Millisecond) {
		l := grant(anyMember(), shortTTL, 2*time.Second)
		if l == nil {
			continue
		}

		for left := rand.Intn(6); left > 0 && !stopping.Load(); left-- {
			nap(pick(time.Second, time.Second, 4*time.Second))
			sent := now()
			if r, err := anyMember().client.KeepAliveOnce(within(2*time.Second), l.id); err == nil {
				locked(func() { l.noteResponse(sent, r.TTL) })
			} else if errors.Is(err, rpctypes.ErrLeaseNotFound) {
				locked(l.noteEnd)
			}
		}
		if *sabotage {
			anyMember().client.Revoke(within(time.Second), l.id)
		}
	}
}

// leasesToKeep returns how many leases one stream can sustain. An etcd follower forwards their renewals one at a time,
// and a new connection for one takes up to four round trips.
func leasesToKeep() int {
	if conditions.roundTrip == 0 {
		return leasesPerStream
	}
	return min(leasesPerStream, int(renewalInterval/2/(4*conditions.roundTrip)))
}

// keptBy returns the leases that are renewed through m.
func keptBy(m *member) (kept []*lease) {
	locked(func() {
		kept = filter(slices.Collect(maps.Values(leases)), func(l *lease) bool { return l.keeper == m && l.ended == 0 })
	})
	slices.SortFunc(kept, func(a, b *lease) int { return cmp.Compare(a.id, b.id) })
	return kept
}

// keepLeases renews many leases on one stream to m, replaces those that expire, and records when m reaches a quorum.
func keepLeases(m *member) {
	repeat := func(pause time.Duration, f func()) {
		for ; !stopping.Load() && !m.gone.Load(); time.Sleep(pause) {
			f()
		}
	}

	clients.Go(func() {
		repeat(700*time.Millisecond, func() {
			if _, err := m.client.Put(within(maxGap), "probe", unique()); err == nil {
				locked(func() { writeTimes, contactTimes[m] = append(writeTimes, now()), append(contactTimes[m], now()) })
			}
		})
	})
	clients.Go(func() {
		repeat(time.Second, func() {
			for range leasesToKeep() - len(keptBy(m)) {
				l := grant(m, keptTTL, maxGap)
				if l == nil {
					return
				}
				locked(func() { l.keeper = m })
				nap(200 * time.Millisecond)
			}
		})
	})
	clients.Go(func() { repeat(time.Second, func() { measureRoundTrip(m) }) })
	clients.Go(func() { repeat(200*time.Millisecond, func() { renewOnStream(m) }) })
}

// renewOnStream returns when the stream fails. The client library's KeepAlive would hide the send times.
func renewOnStream(m *member) {
	c, cancel := context.WithCancel(context.Background())
	defer cancel()
	stream, err := pb.NewLeaseClient(m.client.ActiveConnection()).LeaseKeepAlive(c)
	if err != nil {
		return
	}

	type renewal struct {
		lease *lease
		sent  time.Duration
	}
	unanswered := map[int64][]renewal{}
	go func() {
		defer cancel()
		for r, err := stream.Recv(); err == nil; r, err = stream.Recv() {
			locked(func() {
				oldest := unanswered[r.ID][0]
				unanswered[r.ID] = unanswered[r.ID][1:]
				oldest.lease.noteResponse(oldest.sent, r.TTL)
				contactTimes[m] = append(contactTimes[m], now())
			})
		}
	}()

	for c.Err() == nil && !stopping.Load() {
		for _, l := range keptBy(m) {
			id := int64(l.id)
			locked(func() { unanswered[id] = append(unanswered[id], renewal{lease: l, sent: now()}) })
			if stream.Send(&pb.LeaseKeepAliveRequest{ID: id}) != nil {
				return
			}
			locked(func() { l.sent = append(l.sent, now()) })
		}

		select {
		case <-c.Done():
		case <-time.After(renewalInterval):
		}
	}
}

// wasRenewedInTime reports whether a further renewal was sent while half of the promised time was left.
func (l *lease) wasRenewedInTime() bool {
	return slices.ContainsFunc(l.sent, func(sent time.Duration) bool {
		return sent > l.promised.from+renewalInterval/2 && sent < l.promised.to-keptTTL/2
	})
}

// reachedQuorum reports whether the cluster kept committing, and m kept reaching the leader.
func reachedQuorum(m *member, p period) bool {
	return cover(writeTimes, p) && cover(contactTimes[m], p)
}

func cover(times []time.Duration, p period) bool {
	last := p.from
	for _, at := range times {
		if at > last && at-last <= maxGap {
			last = at
		}
	}
	return last >= p.to
}

// checkLeases checks and forgets the leases that have ended.
func checkLeases() {
	lock.Lock()
	defer lock.Unlock()

	for key, l := range leases {
		if l.ended != 0 {
			count("leases expired")
			l.check()
			delete(leases, key)
		}
	}
}

func (l *lease) check() {
	sinceRenewal := period{from: l.promised.from, to: l.ended}
	description := fmt.Sprintf("lease %x was last renewed at %s, and was gone %v later", int64(l.id),
		clock(l.promised.from), (l.ended - l.promised.from).Round(time.Millisecond))

	switch {
	case l.ended < l.promised.to:
		if etcdLeaderSteppedDown(period{from: l.promised.from - requestTimeout, to: l.ended}) {
			exempt("early expiry", "a replaced etcd leader renews and revokes leases")
		} else {
			violation("early expiry", "%s", description)
		}

	case !l.wasRenewedInTime():
	// Its client abandoned it, or could not reach the member.
	case !reachedQuorum(l.keeper, period{from: l.promised.from, to: max(l.promised.to, l.ended-maxGap)}):
		count("renewed leases that expired during an outage")
	case etcdLeaderWasDelayed(sinceRenewal):
		exempt("renewed lease expired", "renewals wait for an etcd leader's disk")
	case etcdDatabaseWasDelayed(l.keeper, l.promised):
		exempt("renewed lease expired", "an etcd follower forwards no renewal while it commits its database")
	case wasOverloaded(sinceRenewal):
		count("renewed leases that expired on an overloaded machine")
	default:
		violation("renewed lease expired", "%s, although %v reached a quorum", description, l.keeper)
	}
}
