package main

import (
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

const (
	digestEvery   = 500 * time.Millisecond
	digestTimeout = 2 * time.Second
)

// watchDigests polls the nodes for state digests until ctx is done.
func (t *chaosRun) watchDigests(ctx context.Context, endpoints []string) {
	t.pollDigests(ctx, endpoints, math.MaxInt)
}

// pollDigests polls the nodes round-robin until one reports enough digests or ctx is done.
func (t *chaosRun) pollDigests(ctx context.Context, endpoints []string, enough int) {
	ticker := time.NewTicker(digestEvery)
	defer ticker.Stop()
	seen := map[history.Digest]bool{}
	for turn := 0; ; turn++ {
		if t.addDigests(ctx, endpoints[turn%len(endpoints)], seen) >= enough {
			return
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// recordFinalDigests polls for comparable digests for up to the recovery timeout. A short run on a
// busy machine may not have collected any yet.
func (t *chaosRun) recordFinalDigests(ctx context.Context, endpoints []string) {
	ctx, cancel := context.WithTimeout(ctx, t.recovery)
	defer cancel()
	t.pollDigests(ctx, endpoints, min(2, len(endpoints)))
}

// addDigests records the digests that one node reports, and returns their number.
func (t *chaosRun) addDigests(ctx context.Context, endpoint string, seen map[history.Digest]bool) int {
	ctx, cancel := context.WithTimeout(ctx, digestTimeout)
	defer cancel()
	client, err := client.Dial([]string{endpoint}, client.WithFixedEndpoints())
	if err != nil {
		return 0
	}
	status, err := client.Status(ctx)
	if closed := client.Close(); err != nil || closed != nil || status.DigestIndex == 0 {
		return 0
	}
	for node, sum := range status.Digests {
		if d := (history.Digest{Node: node, Index: status.DigestIndex, Sum: sum}); !seen[d] {
			seen[d] = true
			t.counters.AddDigests(d)
		}
	}
	return len(status.Digests)
}

// recordFinalState reads the cluster's records and history within the recovery timeout.
func (t *chaosRun) recordFinalState(ctx context.Context, endpoints []string) {
	ctx, cancel := context.WithTimeout(ctx, t.recovery)
	defer cancel()
	last, err := t.read(ctx, endpoints)
	t.watchers.Finish(ctx, last)
	if err != nil {
		t.warnings = append(t.warnings, fmt.Sprintf("cannot read the stored history, so it was not checked: %v", err))
	}
}

// read returns the latest index in the stored history.
func (t *chaosRun) read(ctx context.Context, endpoints []string) (last uint64, err error) {
	client, err := client.Dial(endpoints)
	if err != nil {
		return 0, err
	}
	defer client.Close()
	var records []lease.Record
	for token := ""; ; {
		page, err := client.List(ctx, lease.ListRequest{Prefix: t.scope(), PageSize: lease.MaxPageSize, PageToken: token})
		if err != nil {
			return 0, err
		}
		for _, r := range page.Results {
			records = append(records, r.Record)
		}
		if token = page.NextPageToken; token == "" {
			break
		}
	}
	var stored []lease.HistoryEntry
	for token := ""; ; { // all keys: per-key history omits retirements
		page, err := client.History(ctx, lease.HistoryRequest{PageSize: lease.MaxPageSize, PageToken: token})
		if err != nil {
			return 0, err
		}
		for _, e := range page.Entries {
			if strings.HasPrefix(e.Key, t.scope()) {
				stored = append(stored, e)
			}
		}
		if token = page.NextPageToken; token == "" {
			break
		}
	}
	t.counters.SetRecords(records)
	t.counters.SetStored(stored)
	if len(stored) == 0 {
		return 0, nil
	}
	return stored[len(stored)-1].Index, nil
}
