package main

// The roles that use etcd's Go client, with its default options. They replace a watch or a session that has ended.

import (
	"context"
	"fmt"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

// startService starts a client that puts and gets at a fixed rate, watches a busy and a quiet key, and holds a session.
func startService(c client) {
	etcd := c.connect()
	key := fmt.Sprint(settings.Prefix, c.number)

	go c.watch(etcd, "busy", "event")
	go c.watch(etcd, "quiet", "quiet event")
	go c.inSessions(etcd, newSession(etcd), c.holdSession)

	go func() {
		// The calls run in the background, so that a slow one does not hide the next.
		for range time.Tick(seconds(settings.Period)) {
			go c.call(func(ctx context.Context) (any, error) { return etcd.Put(ctx, key, "value") })
			go c.call(func(ctx context.Context) (any, error) { return etcd.Get(ctx, key) })
		}
	}()
}

func startWatcher(c client) { go c.watch(c.connect(), "busy", "event") }

// startLocker starts a client that takes turns with the others to hold one lock. A turn counts as a call.
func startLocker(c client) {
	etcd := c.connect()

	go c.inSessions(etcd, newSession(etcd), func(session *concurrency.Session) {
		for session.Ctx().Err() == nil {
			began := time.Now()
			err := holdLock(session)
			c.reportCall(began, err)
			if err != nil {
				time.Sleep(retryDelay)
			}
		}
	})
}

// startReader starts a client that watches, and reads without a deadline.
func startReader(c client) {
	etcd := c.connect()

	go c.watch(etcd, "busy", "event")
	go func() {
		for range time.Tick(seconds(settings.Period)) {
			began := time.Now()
			_, err := etcd.Get(context.Background(), "busy")
			c.reportCall(began, err)
		}
	}()
}

// startWorker starts a client that makes one put after another, without a deadline.
func startWorker(c client) {
	etcd := c.connect()
	key := fmt.Sprint(settings.Prefix, c.number)

	go func() {
		for ; ; time.Sleep(seconds(settings.Period)) {
			began := time.Now()
			_, err := etcd.Put(context.Background(), key, "value")
			c.reportCall(began, err)
		}
	}()
}

func (c client) connect() *clientv3.Client {
	config := clientv3.Config{
		Endpoints: c.endpoints,
		TLS:       tlsConfig(),
		Username:  settings.User,
		Password:  settings.Password,
		Logger:    zap.NewNop(),
	}
	return retry(func() (*clientv3.Client, error) { return clientv3.New(config) })
}

func (c client) call(request func(context.Context) (any, error)) {
	ctx, cancel := context.WithTimeout(context.Background(), seconds(settings.Timeout))
	defer cancel()

	began := time.Now()
	_, err := request(ctx)
	c.reportCall(began, err)
}

func (c client) watch(etcd *clientv3.Client, key, kind string) {
	for ctx := context.Background(); ; time.Sleep(retryDelay) {
		listed := retry(func() (*clientv3.GetResponse, error) { return etcd.Get(ctx, key) })
		version := listed.Kvs[0].Version

		var reason error
		for response := range etcd.Watch(ctx, key, clientv3.WithRev(listed.Header.Revision+1)) {
			reason = response.Err()
			if reason == nil && len(response.Events) == 0 {
				c.report("unrequested response", time.Now(), "it has neither events nor an error")
			}
			for _, event := range response.Events {
				c.reportEvent(kind, event.Kv, version)
				version = event.Kv.Version
			}
		}
		c.report("ended watch", time.Now(), reason)
	}
}

func newSession(etcd *clientv3.Client) *concurrency.Session {
	return retry(func() (*concurrency.Session, error) {
		return concurrency.NewSession(etcd, concurrency.WithTTL(settings.TTL))
	})
}

// inSessions calls work, which returns when its session has ended, with one session after another.
func (c client) inSessions(etcd *clientv3.Client, first *concurrency.Session, work func(*concurrency.Session)) {
	for session := first; ; session = newSession(etcd) {
		work(session)
		c.report("lost session", time.Now(), "")
	}
}

func (c client) holdSession(session *concurrency.Session) {
	for {
		select {
		case <-session.Done():
			return
		case now := <-time.After(time.Second):
			c.report("held session", now, "")
		}
	}
}

func holdLock(session *concurrency.Session) error {
	lock := concurrency.NewMutex(session, settings.Prefix+"lock")
	if err := lock.Lock(session.Ctx()); err != nil {
		return err
	}

	time.Sleep(seconds(settings.Period))
	return lock.Unlock(session.Ctx())
}
