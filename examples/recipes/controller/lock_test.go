package main

import (
	"context"
	"errors"
	"testing"
	"time"

	"k8s.io/client-go/rest"
	"sigs.k8s.io/controller-runtime/pkg/manager"
	"sigs.k8s.io/controller-runtime/pkg/metrics/server"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/testcluster"
)

func TestLockIsReleasedOnlyAfterTheControllersHaveStopped(t *testing.T) {
	for name, c := range map[string]struct {
		timeout  time.Duration
		released bool
	}{
		"in time":  {timeout: time.Minute, released: true},
		"too slow": {timeout: time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			cluster := testcluster.New(t, 1)
			leader := &lock{holder: newHolder(t, cluster), key: "leader"}
			standby := newHolder(t, cluster)
			isFree := func() bool {
				_, err := standby.Acquire(t.Context(), leader.key)
				if _, held := errors.AsType[*lease.HeldError](err); err != nil && !held {
					t.Error(err)
				}
				return err == nil
			}
			mgr, err := manager.New(&rest.Config{}, manager.Options{
				LeaderElection:                      true,
				LeaderElectionResourceLockInterface: leader,
				LeaderElectionReleaseOnCancel:       true,
				GracefulShutdownTimeout:             &c.timeout,
				Metrics:                             server.Options{BindAddress: "0"},
			})
			if err != nil {
				t.Fatal(err)
			}

			ctx, stop := context.WithCancel(t.Context())
			defer stop()
			freeWhileRunning := make(chan bool, 1)
			err = mgr.Add(manager.RunnableFunc(func(context.Context) error {
				stop()
				time.Sleep(time.Second) // a controller that is slow to stop
				freeWhileRunning <- isFree()
				return nil
			}))
			if err != nil {
				t.Fatal(err)
			}

			if err := leader.run(ctx, mgr); (err == nil) != c.released {
				t.Errorf("run returned %v", err)
			}
			leader.cancelExit()
			if <-freeWhileRunning {
				t.Error("the lease was released while a controller ran")
			}
			if got := isFree(); got != c.released {
				t.Errorf("released: %t, want %t", got, c.released)
			}
		})
	}
}

func newHolder(t *testing.T, cluster *testcluster.Cluster) *holder.Holder {
	t.Helper()
	h, err := holder.New(cluster.Client(), holder.Config{TTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(h.Close)
	return h
}
