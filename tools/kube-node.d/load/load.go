package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	coordination "k8s.io/api/coordination/v1"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/kubernetes"
)

// load is how much is asked of an API server.
type load struct {
	pods, rate, lists int
	length            time.Duration
}

// phase is a part of the load and what it cost.
type phase struct {
	name    string
	seconds float64
	samples *samples
	usage   usage
}

const (
	// writers make the pods at first.
	writers = 32
	// watchers see all pods, as the scheduler and controllers do.
	watchers = 5
	page     = 500
	// Each waits for its turn, so a request that hangs is an error and not the end of the run.
	patience = 30 * time.Second
)

// mix is what a cluster at work asks, in 20 requests, in this order.
var mix = [...]string{
	"status", "lease", "get", "status", "event", "create", "status", "lease", "delete", "status",
	"lease", "get", "status", "create", "lease", "status", "event", "delete", "status", "page",
}

func (l load) run(ctx context.Context, stack *stack) ([]phase, error) {
	var phases []phase
	step := func(name string, work func(*samples) error) error {
		log.Print(name)
		samples, before, began := newSamples(), stack.usage(), time.Now()
		err := work(samples)
		phases = append(phases, phase{name, time.Since(began).Seconds(), samples, stack.usage().since(before)})
		return err
	}
	steady := newSteady(stack.client, l)
	if err := step(fmt.Sprintf("%d pods", l.pods), func(s *samples) error { return fill(ctx, stack.client, l.pods, s) }); err != nil {
		return nil, err
	}
	if err := steady.prepare(ctx); err != nil {
		return nil, err
	}
	if err := step(fmt.Sprintf("%d requests/s", l.rate), func(s *samples) error { return steady.run(ctx, s) }); err != nil {
		return nil, err
	}
	err := step("whole lists", func(s *samples) error {
		for range l.lists {
			began := time.Now()
			pods, err := stack.client.CoreV1().Pods(namespace).List(ctx, meta.ListOptions{})
			if err == nil && len(pods.Items) < l.pods {
				err = fmt.Errorf("%d pods of %d", len(pods.Items), l.pods)
			}
			s.add("list", began, err)
		}
		return nil
	})
	return phases, err
}

// fill makes the pods, as fast as it goes.
func fill(ctx context.Context, client *kubernetes.Clientset, pods int, samples *samples) error {
	var next atomic.Int64
	var all sync.WaitGroup
	for range writers {
		all.Go(func() {
			for i := int(next.Add(1)) - 1; i < pods && ctx.Err() == nil; i = int(next.Add(1)) - 1 {
				began := time.Now()
				_, err := client.CoreV1().Pods(namespace).Create(ctx, pod(i), meta.CreateOptions{})
				samples.add("create", began, err)
			}
		})
	}
	all.Wait()
	return ctx.Err()
}

// steady sends requests at a fixed rate, whether or not earlier ones are answered, and counts from when each was due.
type steady struct {
	load
	client *kubernetes.Clientset
	// Pods from `first` to before `next` are there.
	first, next int
	leases      []*coordination.Lease
	lease       int
}

func newSteady(client *kubernetes.Clientset, load load) *steady {
	return &steady{load: load, client: client, next: load.pods, leases: make([]*coordination.Lease, nodes)}
}

func (s *steady) prepare(ctx context.Context) error {
	for i := range s.leases {
		var err error
		if s.leases[i], err = s.client.CoordinationV1().Leases(core.NamespaceNodeLease).Create(ctx, heartbeat(i), meta.CreateOptions{}); err != nil {
			return err
		}
	}
	return nil
}

func (s *steady) run(ctx context.Context, samples *samples) error {
	watching, stop := context.WithCancel(ctx)
	var watches, requests sync.WaitGroup
	// As controllers do: who watches has listed before, and is told what comes after that.
	listed, err := s.client.CoreV1().Pods(namespace).List(ctx, meta.ListOptions{Limit: 1})
	if err != nil {
		stop()
		return err
	}
	for range watchers {
		stream, err := s.client.CoreV1().Pods(namespace).Watch(watching, meta.ListOptions{AllowWatchBookmarks: true, ResourceVersion: listed.ResourceVersion})
		if err != nil {
			stop()
			return err
		}
		watches.Go(func() {
			began := time.Now()
			for event := range stream.ResultChan() {
				// The client tells of the end that was asked for as of a failure.
				if watching.Err() != nil {
					break
				}
				pod, isPod := event.Object.(*core.Pod)
				if !isPod {
					samples.add("watch", time.Now(), fmt.Errorf("%v", event.Object))
				} else if sent, err := time.Parse(time.RFC3339Nano, pod.Status.Message); event.Type == "MODIFIED" && err == nil && sent.After(began) {
					samples.add("watch", sent, nil)
				}
			}
			if watching.Err() == nil {
				samples.add("watch", time.Now(), errors.New("ended too early"))
			}
		})
	}
	began := time.Now()
	for i := range int(s.length.Seconds() * float64(s.rate)) {
		due := began.Add(time.Duration(i) * time.Second / time.Duration(s.rate))
		time.Sleep(time.Until(due))
		if ctx.Err() != nil {
			break
		}
		kind := mix[i%len(mix)]
		request := s.request(kind)
		requests.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, patience)
			defer cancel()
			samples.add(kind, due, request(ctx))
		})
	}
	requests.Wait()
	stop()
	watches.Wait()
	return ctx.Err()
}

// request chooses what the next one of a kind is about. Only one runs at a time; the requests run side by side.
func (s *steady) request(kind string) func(context.Context) error {
	pods := s.client.CoreV1().Pods(namespace)
	// Away from both ends, where pods come and go.
	some := s.first + s.pods/4 + rand.IntN(max(s.pods/2, 1))
	switch kind {
	case "status":
		return func(ctx context.Context) error {
			_, err := pods.Patch(ctx, podName(some), types.StrategicMergePatchType, status(some, time.Now()), meta.PatchOptions{}, "status")
			return err
		}
	case "get":
		return func(ctx context.Context) error {
			_, err := pods.Get(ctx, podName(some), meta.GetOptions{})
			return err
		}
	case "create":
		i := s.next
		s.next++
		return func(ctx context.Context) error {
			_, err := pods.Create(ctx, pod(i), meta.CreateOptions{})
			return err
		}
	case "delete":
		i, now := s.first, int64(0)
		s.first++
		return func(ctx context.Context) error {
			return pods.Delete(ctx, podName(i), meta.DeleteOptions{GracePeriodSeconds: &now})
		}
	case "lease":
		node := s.lease % nodes
		s.lease++
		return func(ctx context.Context) error {
			lease := s.leases[node].DeepCopy()
			lease.Spec.RenewTime = &meta.MicroTime{Time: time.Now()}
			lease, err := s.client.CoordinationV1().Leases(core.NamespaceNodeLease).Update(ctx, lease, meta.UpdateOptions{})
			if err == nil {
				s.leases[node] = lease
			}
			return err
		}
	case "event":
		return func(ctx context.Context) error {
			_, err := s.client.CoreV1().Events(namespace).Create(ctx, event(some), meta.CreateOptions{})
			return err
		}
	case "page":
		return func(ctx context.Context) error {
			_, err := pods.List(ctx, meta.ListOptions{Limit: page})
			return err
		}
	}
	panic("no such kind: " + kind)
}
