package main

// Detects a machine that is so busy that members cannot keep up with renewals, whatever they do.

import (
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
)

// A follower forwards the renewals of a stream one at a time. Each costs several times as much as a health check.
const maxRoundTrip = keptTTL / leasesPerStream / 8

var roundTrips = map[*member][]period{} // guarded by lock

// measureRoundTrip times a request that needs neither the disk nor a peer.
func measureRoundTrip(m *member) {
	sent := now()
	client := healthpb.NewHealthClient(m.client.ActiveConnection())
	if _, err := client.Check(within(maxGap), &healthpb.HealthCheckRequest{}); err == nil {
		count("round trips measured")
		locked(func() { roundTrips[m] = append(roundTrips[m], period{from: sent, to: now()}) })
	}
}

// wasOverloaded reports whether most round trips to some member were slow. The caller holds lock.
func wasOverloaded(p period) bool {
	for _, all := range roundTrips {
		during := filter(all, p.overlaps)
		slow := filter(during, func(trip period) bool { return trip.to-trip.from > maxRoundTrip })
		if len(slow) > max(2, len(during)/2) {
			return true
		}
	}
	return false
}
