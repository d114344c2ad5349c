package testcluster_test

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/testcluster"
)

// Test that a lease survives a crash of the leader.
func ExampleNew() {
	_ = func(t *testing.T) { // func TestFailover(t *testing.T)
		cluster := testcluster.New(t, 3)
		h, err := holder.New(cluster.Client(), holder.Config{Owner: "a", TTL: 30 * time.Second})
		if err != nil {
			t.Fatal(err)
		}
		defer h.Close()
		l, err := h.Acquire(t.Context(), "orders/7")
		if err != nil {
			t.Fatal(err)
		}

		cluster.Crash(cluster.Leader())
		if err := l.Renew(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}

// Test what a replica does when it loses its lease.
func ExampleCluster_Partition() {
	_ = func(t *testing.T) { // func TestLostLease(t *testing.T)
		cluster := testcluster.New(t, 1)
		c := cluster.Client()
		h, err := holder.New(c, holder.Config{Owner: "a", TTL: 2 * time.Second})
		if err != nil {
			t.Fatal(err)
		}
		defer h.Close()
		l, err := h.Acquire(t.Context(), "orders/7")
		if err != nil {
			t.Fatal(err)
		}

		cluster.Partition(c)
		<-l.Context().Done() // check here that your work has stopped
		cluster.Heal(c)
	}
}
