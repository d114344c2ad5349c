package main

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// This file records what the cluster says about itself, for the checkers:
//
//   - Digests are hashes of the nodes' states, which must be equal at the same log index. Any node can report
//     those of all healthy nodes. They are polled during the run and at its end.
//   - The records of all keys, and the cluster's stored history of changes, are read at the end.

const (
	digestEvery   = 500 * time.Millisecond
	digestTimeout = 2 * time.Second
)

// watchDigests polls the nodes for state digests until ctx is done.
func (t *chaosRun) watchDigests(ctx context.Context, endpoints []string) {
	t.pollDigests(ctx, endpoints, math.MaxInt) // no number is enough
}

// pollDigests polls the nodes round-robin until one reports enough digests or ctx is done.
func (t *chaosRun) pollDigests(ctx context.Context, endpoints []string, enough int) {
	ticker := time.NewTicker(digestEvery)
	defer ticker.Stop()
	seen := map[history.Digest]bool{}
	for turn := 0; ; turn++ {
		reported := t.addDigests(ctx, endpoints[turn%len(endpoints)], seen)
		if reported >= enough {
			return
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// recordFinalDigests polls until it has the digests of two nodes to compare, or of the only node. A short run
// on a busy machine may not have collected any yet.
func (t *chaosRun) recordFinalDigests(ctx context.Context, endpoints []string) {
	ctx, cancel := context.WithTimeout(ctx, t.evidenceTimeout())
	defer cancel()
	t.pollDigests(ctx, endpoints, min(2, len(endpoints)))
}

// addDigests records the digests that one node reports, except those already seen, and returns how many it
// reported. Nodes are often down during a run, so an error just counts as 0.
func (t *chaosRun) addDigests(ctx context.Context, endpoint string, seen map[history.Digest]bool) int {
	ctx, cancel := context.WithTimeout(ctx, digestTimeout)
	defer cancel()
	client, err := client.Dial([]string{endpoint}, client.WithFixedEndpoints())
	if err != nil {
		return 0
	}

	status, err := client.Status(ctx)
	closeErr := client.Close()
	if err != nil || closeErr != nil || status.DigestIndex == 0 {
		return 0
	}
	for node, sum := range status.Digests {
		d := history.Digest{Node: node, Index: status.DigestIndex, Sum: sum}
		if !seen[d] {
			seen[d] = true
			t.recorder.AddDigests(d)
		}
	}
	return len(status.Digests)
}

// recordFinalState records the cluster's records and history. It then stops the watchers, once they have
// received the events up to the end of that history.
func (t *chaosRun) recordFinalState(ctx context.Context, endpoints []string) {
	ctx, cancel := context.WithTimeout(ctx, t.evidenceTimeout())
	defer cancel()
	last, err := t.recordStored(ctx, endpoints)
	t.watchers.Finish(ctx, last)
	if err != nil {
		t.warnings = append(t.warnings, fmt.Sprintf("cannot read the stored history, so it was not checked: %v", err))
	}
}

// recordStored records the cluster's records and stored history, and returns the history's latest index.
func (t *chaosRun) recordStored(ctx context.Context, endpoints []string) (last uint64, err error) {
	client, err := client.Dial(endpoints)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	records, stored, err := readSettled(ctx, client, func() { t.finalRead = t.now() })
	if err != nil {
		return 0, err
	}
	t.recorder.SetRecords(records)
	t.recorder.SetStored(stored)
	return lastIndex(stored), nil
}

// stateReader is the part of a client that reads the final state.
type stateReader interface {
	List(context.Context, lease.ListRequest) (lease.ListPage, error)
	History(context.Context, lease.HistoryRequest) (lease.HistoryPage, error)
}

// readSettled returns records and a history that belong together. The requests of stopped holders
// can still be in flight, so it reads until the history is the same before and after the records.
// It calls listing before each read of those.
func readSettled(ctx context.Context, r stateReader, listing func()) ([]lease.Record, []lease.HistoryEntry, error) {
	before, err := readHistory(ctx, r)
	if err != nil {
		return nil, nil, err
	}
	for {
		listing()
		records, err := readRecords(ctx, r)
		if err != nil {
			return nil, nil, err
		}
		after, err := readHistory(ctx, r)
		if err != nil {
			return records, after, err
		}
		if lastIndex(after) == lastIndex(before) {
			return records, after, nil
		}
		before = after
	}
}

func readRecords(ctx context.Context, r stateReader) (records []lease.Record, _ error) {
	token := ""
	for {
		page, err := r.List(ctx, lease.ListRequest{PageSize: lease.MaxPageSize, PageToken: token})
		if err != nil {
			return nil, err
		}
		for _, result := range page.Results {
			records = append(records, result.Record)
		}
		token = page.NextPageToken
		if token == "" {
			return records, nil
		}
	}
}

// readHistory reads the history of all keys together, because that of a single key omits retirements.
func readHistory(ctx context.Context, r stateReader) (stored []lease.HistoryEntry, _ error) {
	token := ""
	for {
		page, err := r.History(ctx, lease.HistoryRequest{PageSize: lease.MaxPageSize, PageToken: token})
		if err != nil {
			return nil, err
		}
		stored = append(stored, page.Entries...)
		token = page.NextPageToken
		if token == "" {
			return stored, nil
		}
	}
}

func lastIndex(stored []lease.HistoryEntry) uint64 {
	if len(stored) == 0 {
		return 0
	}
	return stored[len(stored)-1].Index
}
