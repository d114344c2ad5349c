package testcluster_test

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/testcluster"
)

// Test that a lease survives the loss of the leader.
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

		cluster.Stop(cluster.Leader())
		if err := l.Renew(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
}
