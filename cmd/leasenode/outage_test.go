package main

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease"
)

// The cluster becomes unreachable while a command waits for a key. If the outage lasts for longer than --timeout, here
// 5 s, the command must print a notice, and another when the outage ends. A shorter outage must print nothing.
func TestOutageIsReportedWhileWaiting(t *testing.T) {
	const endpoints = "127.0.0.1:7201, 127.0.0.1:7202, 127.0.0.1:7203"
	const notices = `leasenode: waiting for "k": the cluster has not responded for 5s (tried ` + endpoints + ")\n" +
		"leasenode: the cluster is available again\n"
	for lasts, want := range map[time.Duration]string{4 * time.Second: "", time.Minute: notices} {
		synctest.Test(t, func(t *testing.T) {
			store := storeWithHeldKey(t)
			partitionLater := func() {
				time.AfterFunc(2*time.Second, store.Partition)
				time.AfterFunc(2*time.Second+lasts, store.Heal)
			}

			// "acquire" waits for the lease of "first".
			partitionLater()
			got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "k", "--owner", "second", "--wait", "5m", "--ttl", "10s")
			assert.Equal(t, exitOK, got.code, "acquire")
			assert.Equal(t, `waiting: "k" is held by "first" at epoch 1, for another 10s unless renewed; queue position 1`+"\n"+want, got.stderr, "acquire")

			// "lock" waits for the lease of "second". Only its first step runs, which acquires the key.
			partitionLater()
			var stderr logtest.Buffer
			a := &app{stderr: &stderr, endpoints: strings.Split(endpoints, ", "), timeout: 5 * time.Second}
			r := &lockCall{app: a, key: "k", waitsForever: true, quiet: true}
			waiter := a.newWaitingClient(fakeCluster{Store: store}, r.key, r.print)
			h, err := holder.New(waiter, holder.Config{Owner: "third", TTL: time.Minute})
			require.NoError(t, err)
			defer h.Close()
			_, err = r.acquire(t.Context(), h, waiter)
			require.NoError(t, err)
			assert.Equal(t, want, stderr.String(), "lock")
		})
	}
}

// One attempt finds the cluster unavailable, and the next is rejected. A rejection is a response, so the command must
// print it, and no notice of an outage afterward.
func TestRejectionIsNotAnOutage(t *testing.T) {
	for _, rejection := range []error{&lease.WrongClusterError{}, &lease.RolledBackError{}} {
		synctest.Test(t, func(t *testing.T) {
			var stderr logtest.Buffer
			a := &app{stderr: &stderr, timeout: time.Second}
			waiter := a.newWaitingClient(nil, "k", a.notice)
			waiter.observe(lease.ErrUnavailable)
			waiter.observe(rejection)
			time.Sleep(time.Minute)
			assert.Equal(t, rejection.Error()+"\n", stderr.String(), "messages")
		})
	}
}

// silentStore never responds to an acquire.
type silentStore struct{ lease.Store }

func (silentStore) Acquire(ctx context.Context, _ lease.AcquireRequest) (lease.Result, error) {
	<-ctx.Done()
	return lease.Result{}, lease.ErrOutcomeUnknown
}

// lock gives up on a cluster that never responds. No timer may print a notice after that.
func TestOutageIsNotReportedAfterLockHasFailed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stderr logtest.Buffer
		dial := func([]string, ...client.Option) (clusterClient, error) {
			return fakeCluster{Store: silentStore{storeWithHeldKey(t)}}, nil
		}
		args := strings.Fields("lock free --wait 1m --timeout 30s -- true")
		require.Equal(t, exitUnavailable, run(t.Context(), process{args: args, stderr: &stderr, dial: dial}))
		printed := stderr.String()
		time.Sleep(time.Hour)
		assert.Equal(t, printed, stderr.String())
	})
}
