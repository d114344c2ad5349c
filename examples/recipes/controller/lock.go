package main

import (
	"context"
	"log"
	"os"
	"time"

	"k8s.io/client-go/tools/leaderelection/resourcelock"
	"sigs.k8s.io/controller-runtime/pkg/manager"

	"github.com/leasenode/leasenode/holder"
)

// lock is a resourcelock.Interface that exits the process when its lease is no longer held. client-go
// itself would keep leading for its RenewDeadline. The holder renews the lease, whatever client-go does.
type lock struct {
	holder *holder.Holder
	key    string

	// These are set once, before the manager starts its controllers.
	lease      *holder.Lease
	cancelExit func() bool
}

// run runs a manager that uses the lock until ctx ends, and then shuts down the holder, which releases
// the lease. After an error, controllers may still be running: exit, and let the lease expire.
func (l *lock) run(ctx context.Context, mgr manager.Manager) error {
	if err := mgr.Start(ctx); err != nil {
		return err
	}
	if l.lease != nil {
		l.cancelExit()
		l.lease.MarkWorkDone() // the controllers have stopped, so the next leader need not wait
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	return l.holder.Shutdown(ctx)
}

// Get reports a free lock, so that client-go calls Update, and the cluster decides.
func (l *lock) Get(context.Context) (*resourcelock.LeaderElectionRecord, []byte, error) {
	return &resourcelock.LeaderElectionRecord{}, nil, nil
}

// Update waits for the lease the first time, and then only checks it. It never releases, because
// with LeaderElectionReleaseOnCancel, the manager asks for that even if its controllers have not stopped.
func (l *lock) Update(ctx context.Context, _ resourcelock.LeaderElectionRecord) error {
	if l.lease == nil {
		lease, err := l.holder.Await(ctx, l.key)
		if err != nil {
			return err
		}
		held := lease.Context()
		l.lease = lease
		l.cancelExit = context.AfterFunc(held, func() {
			time.AfterFunc(100*time.Millisecond, func() { os.Exit(1) }) // the log may be blocked
			log.Fatal(context.Cause(held))
		})
	}
	return l.lease.Check()
}

func (l *lock) Create(ctx context.Context, record resourcelock.LeaderElectionRecord) error {
	return l.Update(ctx, record)
}

func (l *lock) RecordEvent(string) {}
func (l *lock) Identity() string   { return l.holder.Owner() }
func (l *lock) Describe() string   { return l.key }
