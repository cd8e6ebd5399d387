package main

// A gRPC stream with changing watchers. Unlike the Go client, it can read slowly and reuse watch IDs.

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
)

const (
	// The watch ID of a progress notification for all watchers.
	allWatchers = -1
	// The number of watchers on a crowded stream. etcd catches up 512 at a time.
	crowd = 700
	// With a fixed, small flow control window, a slow reader soon stalls the server.
	windowBytes = 64 << 10
)

// How a client reads: it pauses before one in so many responses, for up to this long.
type pace struct {
	oneIn    int
	maxPause time.Duration
}

var paces = []pace{{}, {oneIn: 300, maxPause: 5 * time.Second}, {oneIn: 4, maxPause: 30 * time.Millisecond}}

type stream struct {
	rpc      pb.Watch_WatchClient
	model    *history
	name     string
	capacity int

	lock     sync.Mutex
	watchers map[int64]*watcher // by watch ID
	lastID   int64
	// The revision of the last progress notification for all watchers.
	progress int64
	isBroken bool
}

func openWatch(ctx context.Context, connection *grpc.ClientConn) (pb.Watch_WatchClient, error) {
	return pb.NewWatchClient(connection).Watch(ctx, grpc.MaxCallRecvMsgSize(math.MaxInt32))
}

// runStream runs one stream for a random time. If the load ends first, all its watchers must catch up.
func runStream(load context.Context, m *member, model *history, r *rand.Rand) {
	connection, err := grpc.NewClient(m.endpoint(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithInitialWindowSize(windowBytes))
	must(err)
	defer connection.Close()

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	rpc, err := openWatch(ctx, connection)
	if err != nil {
		sleep(load, 300*time.Millisecond)
		return
	}

	s := &stream{rpc: rpc, model: model, capacity: 1 + r.IntN(1+r.IntN(40)), watchers: map[int64]*watcher{}}
	if r.IntN(25) == 0 {
		s.capacity = crowd
	}
	s.name = fmt.Sprintf("a stream to %v with %d watchers", m, s.capacity)

	var reading sync.WaitGroup
	pace, pauses := paces[r.IntN(len(paces))], rand.New(rand.NewPCG(r.Uint64(), 0))
	reading.Go(func() { s.read(load, pace, pauses) })

	s.churn(load, r)
	if load.Err() != nil {
		s.drain()
	}

	cancel()
	reading.Wait()
	for _, w := range s.watchers {
		w.finish()
	}
}

func (s *stream) read(load context.Context, p pace, r *rand.Rand) {
	for isBroken := false; !isBroken; {
		if p.oneIn > 0 && r.IntN(p.oneIn) == 0 {
			sleep(load, between(r, 0, p.maxPause))
		}
		message, err := s.rpc.Recv()
		isBroken = err != nil

		s.lock.Lock()
		if s.isBroken = isBroken; !isBroken {
			s.dispatch(message)
		}
		s.lock.Unlock()
	}
}

func (s *stream) dispatch(message *pb.WatchResponse) {
	w, revision := s.watchers[message.WatchId], message.Header.Revision
	confirmsCancel := message.Canceled && message.CompactRevision == 0

	switch {
	case message.WatchId == allWatchers && !message.Created:
		s.progress = revision
		for _, w := range s.watchers {
			if w.createdAt != 0 && !w.wasCompacted && !w.isCancelling {
				w.receive(response{header: revision, isForStream: true}, nil)
			}
		}
	case w != nil && w.wasCompacted && message.CompactRevision != 0 && exempt("repeated cancellation after a compaction"):
	case w == nil || message.Created != (w.createdAt == 0) || (w.wasCompacted && !confirmsCancel):
		violation("stray response", "%s got %d events for ID %d (created %v, canceled %v, compact_revision %d)",
			s.name, len(message.Events), message.WatchId, message.Created, message.Canceled, message.CompactRevision)
	case message.Created:
		w.createdAt = revision
	case confirmsCancel:
		if !w.isCancelling {
			violation("cancellation", "%v was cancelled: %q", w, message.CancelReason)
		}
		delete(s.watchers, message.WatchId)
		w.finish()
	case message.Fragment:
		w.receiveFragment(message.Events)
	default:
		w.receive(response{header: revision, compactRevision: message.CompactRevision}, message.Events)
	}
}

// churn creates and cancels watchers, and requests progress, in random order.
func (s *stream) churn(load context.Context, r *rand.Rand) {
	lifetime, cancel := context.WithTimeout(load, between(r, time.Second, 20*time.Second))
	defer cancel()
	randomRange := anyRange
	if s.capacity == crowd || r.IntN(2) == 0 {
		randomRange = narrowRange
	}

	for isBroken := false; !isBroken && sleep(lifetime, between(r, 0, 200*time.Millisecond)); {
		s.lock.Lock()
		requests := s.cancelWhere(func(w *watcher) bool { return w.wasCompacted || r.IntN(60) == 0 })
		for range s.capacity - len(s.watchers) {
			if s.capacity == crowd || r.IntN(3) == 0 {
				requests = append(requests, s.add(newWatcher(s.model, s.name, randomRange(r), r)))
			}
		}
		isBroken = s.isBroken
		s.lock.Unlock()

		if r.IntN(2) == 0 {
			requests = append(requests, progressRequest())
		}
		r.Shuffle(len(requests), func(a, b int) { requests[a], requests[b] = requests[b], requests[a] })
		s.send(requests)
	}
}

// add gives a watcher the lowest free ID. etcd would pass it the undelivered events of that ID's last watcher.
func (s *stream) add(w *watcher) *pb.WatchRequest {
	id := int64(1)
	if *upstream {
		id = s.lastID + 1
	}
	for s.watchers[id] != nil {
		id++
	}

	s.watchers[id], s.lastID = w, id
	return createRequest(id, w)
}

func (s *stream) cancelWhere(wanted func(*watcher) bool) (requests []*pb.WatchRequest) {
	for id, w := range s.watchers {
		if w.createdAt != 0 && !w.isCancelling && wanted(w) {
			w.isCancelling = true
			requests = append(requests, cancelRequest(id))
		}
	}
	return requests
}

// send leaves it to the reader to notice a broken stream.
func (s *stream) send(requests []*pb.WatchRequest) {
	for _, request := range requests {
		s.rpc.Send(request)
	}
}

// drain checks that every event arrives without a further request, and that a progress request is answered after that.
func (s *stream) drain() {
	<-s.model.sealed

	var late string
	if !eventually(func() bool { late = s.lateWatcher(); return late == "" }) {
		violation("liveness", "%s, of %d", late, s.model.final)
	} else if !eventually(s.requestFinalProgress) {
		violation("liveness", "%s gets no progress notification", s.name)
	}
}

// lateWatcher describes a watcher that is not up to date, or returns "".
func (s *stream) lateWatcher() string {
	s.lock.Lock()
	defer s.lock.Unlock()

	for _, w := range s.watchers {
		if !s.isBroken && (w.createdAt == 0 || (!w.isCancelling && w.lacksEvents())) {
			return fmt.Sprintf("%v is stuck at revision %d", w, w.reached)
		}
	}
	return ""
}

// requestFinalProgress returns true once no request is needed any more.
func (s *stream) requestFinalProgress() bool {
	s.lock.Lock()
	// These watchers would prevent an answer.
	requests := s.cancelWhere(func(w *watcher) bool { return w.wasCompacted || w.start > s.model.final })
	isBroken, isDone := s.isBroken, len(s.watchers) == 0 || s.progress >= s.model.final
	s.lock.Unlock()

	if isDone {
		count("streams that caught up at the end")
	} else {
		s.send(append(requests, progressRequest()))
	}
	return isDone || isBroken
}
