package main

import (
	"context"
	"testing"

	"github.com/leasenode/leasenode/lease"
)

// lateGrants is a cluster that still has two acquires in flight. One of them is applied just after each of the first
// two listings, so those listings lack a record that the history has.
type lateGrants struct{ history lease.HistoryPage }

func (g *lateGrants) List(context.Context, lease.ListRequest) (lease.ListPage, error) {
	n := len(g.history.Entries)
	if n < 2 {
		g.history.Entries = append(g.history.Entries, lease.HistoryEntry{Index: uint64(n + 1)})
	}
	return lease.ListPage{Results: make([]lease.Result, n)}, nil
}

func (g *lateGrants) History(context.Context, lease.HistoryRequest) (lease.HistoryPage, error) {
	return g.history, nil
}

// readSettled must keep reading until the records and the history agree, and so return both grants in each.
func TestFinalStateIncludesRequestsInFlight(t *testing.T) {
	listings := 0
	records, stored, err := readSettled(t.Context(), &lateGrants{}, func() { listings++ })
	if listings != 3 {
		t.Errorf("readSettled() has announced %d listings, want 3", listings)
	}
	if err != nil || len(records) != 2 || len(stored) != 2 {
		t.Errorf("readSettled() = %d records and %d history entries (%v), want 2 of each", len(records), len(stored), err)
	}
}
