package gray

import (
	"context"
	"log/slog"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// session is one client of leasenode or etcd, behind the operations that a trial needs. It is unrelated to the
// sessions with which holders renew leases.
type session interface {
	// write commits one log entry for a new key.
	write(ctx context.Context, key string) error
	// own holds a lease until ctx ends, and acquires it again when it is lost. It calls work each
	// time it holds the lease, with a channel that is closed when it no longer does.
	own(ctx context.Context, key string, work func(lost <-chan struct{})) error
	// term returns the cluster's Raft term, from which a trial counts the elections.
	term(ctx context.Context) (uint64, error)
	Close() error
}

type leasenodeSession struct {
	*client.Client
	ttl time.Duration
	log *slog.Logger
}

func (s leasenodeSession) write(ctx context.Context, key string) error {
	_, err := s.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "writer", TTL: time.Minute})
	return err
}

func (s leasenodeSession) own(ctx context.Context, key string, work func(<-chan struct{})) error {
	h, err := holder.New(s.Client, holder.Config{Owner: key, TTL: s.ttl, Logger: s.log})
	if err != nil {
		return err
	}
	defer h.Close()
	return h.Run(ctx, key, func(ctx context.Context, _ *holder.Lease) error {
		work(ctx.Done())
		return nil
	}, holder.WithReacquire())
}

func (s leasenodeSession) term(ctx context.Context) (uint64, error) {
	status, err := s.Status(ctx)
	return status.Term, err
}

type etcdSession struct {
	*clientv3.Client
	ttl time.Duration
}

func (s etcdSession) write(ctx context.Context, key string) error {
	_, err := s.Put(ctx, key, "writer")
	return err
}

// own needs no key: a [concurrency.Session] is an etcd lease that the client keeps alive.
func (s etcdSession) own(ctx context.Context, _ string, work func(<-chan struct{})) error {
	for {
		held, err := concurrency.NewSession(s.Client, concurrency.WithTTL(int(s.ttl.Seconds())),
			concurrency.WithContext(ctx))
		if err == nil {
			work(held.Done())
		}
		if !wakeup.Sleep(ctx, retryBackoff) {
			return err
		}
	}
}

func (s etcdSession) term(ctx context.Context) (uint64, error) {
	members, err := s.MemberList(ctx)
	if err != nil {
		return 0, err
	}
	return members.Header.GetRaftTerm(), nil
}
