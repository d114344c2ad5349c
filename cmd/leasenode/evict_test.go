package main

import (
	"testing"

	"github.com/leasenode/leasenode/lease"
)

// A try whose answer was lost may have evicted the epoch, so the rejection speaks only of the latest
// lease.
func TestARejectedEvictionSaysWhichLeaseStays(t *testing.T) {
	err := explainEviction(3, &lease.LostError{Record: lease.Record{Key: "k", Owner: "next", Epoch: 4}})
	check(t, "text", err.Error(), `epoch mismatch: the latest lease on "k" has epoch 4 (owner "next"), not 3`)
	check(t, "exit code", exitCode(err), exitLost)
}
