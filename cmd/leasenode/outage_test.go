package main

import (
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

// TestWaitersAreToldOfAnOutage checks that a waiting command reports an outage that is
// longer than --timeout, and its end.
func TestWaitersAreToldOfAnOutage(t *testing.T) {
	const asked = "127.0.0.1:7201, 127.0.0.1:7202, 127.0.0.1:7203"
	const told = `leasenode: waiting for "k": the cluster has not responded for 5s (tried ` + asked + ")\nleasenode: the cluster is available again\n"
	for lasts, want := range map[time.Duration]string{4 * time.Second: "", time.Minute: told} {
		bubble.Test(t, func(t *testing.T) {
			store := storeInBubble(t)
			cutLater := func() {
				time.AfterFunc(2*time.Second, store.Partition)
				time.AfterFunc(2*time.Second+lasts, store.Heal)
			}
			cutLater()
			got := invocation{cluster: fakeCluster{Store: store}}.run("acquire", "k", "--owner", "second", "--wait", "5m", "--ttl", "10s")
			check(t, "acquire", got.code, exitOK)
			check(t, "acquire", got.stderr, `waiting: "k" is held by "first" at epoch 1, for another 10s unless renewed; queue position 1`+"\n"+want)

			cutLater()
			var stderr syncBuffer
			a := &app{process: process{stderr: &stderr}, endpoints: strings.Split(asked, ", "), timeout: 5 * time.Second}
			r := &lockCall{app: a, key: "k", noLimit: true, quiet: true}
			waiter := a.newWaitingClient(fakeCluster{Store: store}, r.key, r.print)
			h, err := holder.New(waiter, holder.Config{Owner: "third", TTL: time.Minute})
			if err != nil {
				t.Fatal(err)
			}
			defer h.Close()
			if _, err := r.queue(t.Context(), h, waiter); err != nil {
				t.Fatal(err)
			}
			check(t, "lock", stderr.String(), want)
		})
	}
}

func TestRejectionIsNotAnOutage(t *testing.T) {
	for _, rejection := range []error{&lease.WrongClusterError{}, &lease.RolledBackError{}} {
		bubble.Test(t, func(t *testing.T) {
			var stderr syncBuffer
			a := &app{process: process{stderr: &stderr}, timeout: time.Second}
			waiter := a.newWaitingClient(nil, "k", a.notice)
			waiter.observe(lease.ErrUnavailable)
			waiter.observe(rejection)
			time.Sleep(time.Minute)
			check(t, "messages", stderr.String(), rejection.Error()+"\n")
		})
	}
}
