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

// watchDigests asks each node again and again for the digests that it knows, until ctx
// ends.
func (t *chaosRun) watchDigests(ctx context.Context, endpoints []string) {
	t.askDigests(ctx, endpoints, math.MaxInt)
}

// askDigests asks one node after the other, until one tells the digests of enough nodes, or ctx
// ends.
func (t *chaosRun) askDigests(ctx context.Context, endpoints []string, enough int) {
	ticker := time.NewTicker(digestEvery)
	defer ticker.Stop()
	told := map[history.Digest]bool{}
	for turn := 0; ; turn++ {
		if t.addDigests(ctx, endpoints[turn%len(endpoints)], told) >= enough {
			return
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
			return
		}
	}
}

// recordFinalDigests asks the nodes until one tells digests that can be compared, at most for as
// long as they may take to serve. A short run on a busy machine may have had no such moment.
func (t *chaosRun) recordFinalDigests(ctx context.Context, endpoints []string) {
	ctx, cancel := context.WithTimeout(ctx, t.bound)
	defer cancel()
	t.askDigests(ctx, endpoints, min(2, len(endpoints)))
}

// addDigests takes down what one node tells, if it answers. It returns of how many nodes it has
// told the digest.
func (t *chaosRun) addDigests(ctx context.Context, endpoint string, told map[history.Digest]bool) int {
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
		if d := (history.Digest{Node: node, Index: status.DigestIndex, Sum: sum}); !told[d] {
			told[d] = true
			t.counters.AddDigests(d)
		}
	}
	return len(status.Digests)
}

// recordFinalState reads what the cluster has in the end, which it has to tell as soon as it has
// to serve after a fault.
func (t *chaosRun) recordFinalState(ctx context.Context, endpoints []string) {
	ctx, cancel := context.WithTimeout(ctx, t.bound)
	defer cancel()
	last, err := t.read(ctx, endpoints)
	t.follow.Finish(ctx, last)
	if err != nil {
		t.warned = append(t.warned, fmt.Sprintf("the cluster's own history could not be read in the end, so nothing was compared with it: %v", err))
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
		page, err := client.List(ctx, lease.ListRequest{Prefix: t.prefix, PageSize: lease.MaxPageSize, PageToken: token})
		if err != nil {
			return 0, err
		}
		for _, answer := range page.Results {
			records = append(records, answer.Record)
		}
		if token = page.NextPageToken; token == "" {
			break
		}
	}
	var stored []lease.HistoryEntry
	for token := ""; ; { // of all keys: that of one key does not tell that it was retired
		page, err := client.History(ctx, lease.HistoryRequest{PageSize: lease.MaxPageSize, PageToken: token})
		if err != nil {
			return 0, err
		}
		for _, e := range page.Entries {
			if strings.HasPrefix(e.Key, t.prefix) {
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
