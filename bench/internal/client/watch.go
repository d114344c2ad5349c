package client

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// WatchPause must pass between two calls of [Watchers.Write]. No event then travels with the next write, and
// ZooKeeper's watches are set again.
const WatchPause = 200 * time.Millisecond

// Watchable is a client that can watch the keys that another acquires.
type Watchable interface {
	// watch calls ready whenever it is about to wait for the next of keys, until ctx is done or it fails.
	watch(ctx context.Context, watcher int, keys *keys, ready func()) error
}

// Writer is a client that acquires keys.
type Writer interface {
	acquireKey(ctx context.Context, key string) error
	newKeys(ctx context.Context) (*keys, error)
}

// Watchers is a number of watches of one writer's keys. It is not safe for concurrent use.
type Watchers struct {
	writer Writer
	keys   *keys
	count  int
	ready  chan struct{}
	ctx    context.Context // ends with the first error of a watch
	stop   context.CancelCauseFunc
	wg     sync.WaitGroup
}

// Watch starts count watches on the clients of at, and returns when all are established. The caller must close the
// result.
func Watch(ctx context.Context, writer Writer, at Watchable, count int) (*Watchers, error) {
	keys, err := writer.newKeys(ctx)
	if err != nil {
		return nil, err
	}
	w := &Watchers{writer: writer, keys: keys, count: count, ready: make(chan struct{}, count)}
	w.ctx, w.stop = context.WithCancelCause(ctx)
	ready := func() {
		select {
		case w.ready <- struct{}{}:
		case <-w.ctx.Done():
		}
	}
	for i := range count {
		w.wg.Go(func() { w.stop(fmt.Errorf("a watch has ended: %w", at.watch(w.ctx, i, keys, ready))) })
	}
	if err := w.awaitAll(); err != nil {
		return nil, errors.Join(err, w.Close())
	}
	return w, nil
}

// Write is a [measure.Call] for one caller. It acquires a key, and returns when every watch has reported that.
func (w *Watchers) Write(ctx context.Context, _ int) error {
	if err := w.writer.acquireKey(ctx, w.keys.next()); err != nil {
		w.stop(err) // if the write took effect, its event would be taken for the next one's
		return err
	}
	return w.awaitAll()
}

func (w *Watchers) awaitAll() error {
	for range w.count {
		select {
		case <-w.ready:
		case <-w.ctx.Done():
			return context.Cause(w.ctx)
		}
	}
	return nil
}

// Close ends the watches.
func (w *Watchers) Close() error {
	w.stop(nil)
	w.wg.Wait()
	return nil
}

func (l *Leasenode) newKeys(context.Context) (*keys, error) { return newKeys(l.keys.ordered), nil }

func (l *Leasenode) acquireKey(ctx context.Context, key string) error {
	_, err := l.clientOf(0).Acquire(ctx, lease.AcquireRequest{Key: key, Owner: owner(0), TTL: ttl})
	return err
}

func (l *Leasenode) watch(ctx context.Context, watcher int, keys *keys, ready func()) error {
	established := sync.OnceFunc(ready)
	for update, err := range l.clientOf(watcher).Watch(ctx, lease.WatchRequest{Prefix: keys.prefix, Sync: true}) {
		if err != nil {
			return err
		}
		established()
		for range update.Events {
			ready()
		}
	}
	return errWatchClosed
}

var errWatchClosed = errors.New("the watch was closed")

func (e *Etcd) newKeys(ctx context.Context) (*keys, error) {
	leases, err := e.grant(ctx, 1)
	if err != nil {
		return nil, err
	}
	e.watchedLease = leases[0]
	return newKeys(e.keys.ordered), nil
}

func (e *Etcd) acquireKey(ctx context.Context, key string) error {
	return e.createKey(ctx, 0, Owned{Key: key, Lease: e.watchedLease})
}

func (e *Etcd) watch(ctx context.Context, watcher int, keys *keys, ready func()) error {
	for response := range e.clientOf(watcher).Watch(ctx, keys.prefix, clientv3.WithPrefix(), clientv3.WithCreatedNotify()) {
		if err := response.Err(); err != nil {
			return err
		}
		if response.Created {
			ready()
		}
		for range response.Events {
			ready()
		}
	}
	return errWatchClosed
}

func (z *ZooKeeper) newKeys(context.Context) (*keys, error) {
	keys := newKeys(z.keys.ordered)
	return keys, z.createParent(keys)
}

func (z *ZooKeeper) acquireKey(_ context.Context, key string) error { return z.create(0, key) }

// watch sets a new watch after each event, because each fires only once. It first waits, so as not to delay the others.
func (z *ZooKeeper) watch(ctx context.Context, watcher int, keys *keys, ready func()) error {
	for n := int64(1); ; n++ {
		exists, _, events, err := z.connOf(watcher).ExistsW("/" + keys.numbered(n))
		if err != nil {
			return err
		}
		if n == 1 {
			ready()
		}
		if !exists {
			select {
			case <-ctx.Done():
				return ctx.Err()
			case event := <-events:
				if event.Type != zk.EventNodeCreated {
					return errors.Join(errWatchClosed, event.Err)
				}
			}
		}
		ready()
		wakeup.Sleep(ctx, WatchPause/2)
	}
}
