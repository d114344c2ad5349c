package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// This file reads the results that the API returns in several pages: listings of the current records, and
// histories of past operations. readPages is a workload that checks such reads while other workloads change
// the keys under c/ and h/.

// listAll reads all pages of a listing. After an error it returns those read so far.
func listAll(ctx context.Context, c *client.Client, req lease.ListRequest) ([]lease.Record, error) {
	var records []lease.Record
	for {
		page, err := c.List(ctx, req)
		if err != nil {
			return records, fmt.Errorf("list the records: %w", err)
		}
		for _, result := range page.Results {
			records = append(records, result.Record)
		}
		req.PageToken = page.NextPageToken
		if req.PageToken == "" {
			return records, nil
		}
	}
}

// historyAll is listAll for a history.
func historyAll(ctx context.Context, c *client.Client, req lease.HistoryRequest) ([]lease.HistoryEntry, error) {
	var entries []lease.HistoryEntry
	for {
		page, err := c.History(ctx, req)
		if err != nil {
			return entries, fmt.Errorf("read the history: %w", err)
		}
		entries = append(entries, page.Entries...)
		req.PageToken = page.NextPageToken
		if req.PageToken == "" {
			return entries, nil
		}
	}
}

// readPages reads listings and histories while they change, until ctx ends. Faults may interrupt a
// read; the pages before that are checked all the same.
func (r *runner) readPages(ctx context.Context) {
	random := newRandom(r.seed, "pages")
	for wakeup.Sleep(ctx, upTo(random, 3*time.Second)) {
		timed, cancel := context.WithTimeout(ctx, time.Second)
		check := oneOf(random, checkListing, checkHistory)
		read, err := check(timed, oneOf(random, r.nodeClients...), random)
		if read > 0 { // an empty result proves nothing
			r.recordCheck(eventWrongPage, err)
		}
		cancel()
	}
}

// checkListing reads a random listing, and returns the number of its records. It returns an error only if
// their keys do not match the request or are not sorted, not if the read fails.
func checkListing(ctx context.Context, c *client.Client, random *rand.Rand) (read int, err error) {
	req := lease.ListRequest{
		Prefix:      oneOf(random, "", "c/", "h/"),
		Selection:   oneOf(random, lease.AllRecords, lease.HeldOnly),
		Consistency: oneOf(random, lease.Linearizable, lease.Stale),
		PageSize:    oneOf(random, 0, 3), // 0 is the default size
	}
	records, _ := listAll(ctx, c, req)
	for i, record := range records {
		outOfOrder := i > 0 && record.Key <= records[i-1].Key
		if !strings.HasPrefix(record.Key, req.Prefix) || outOfOrder {
			withPrevious := records[max(0, i-1) : i+1]
			return len(records), fmt.Errorf("%+v returned %+v", req, withPrevious)
		}
	}
	return len(records), nil
}

// checkHistory reads a random history, whose entries must match the request and be in log order.
func checkHistory(ctx context.Context, c *client.Client, random *rand.Rand) (read int, err error) {
	req := oneOf(random, lease.HistoryRequest{Key: holderKey(0)}, lease.HistoryRequest{Prefix: "h/"})
	req.Consistency = oneOf(random, lease.Linearizable, lease.Stale)
	req.PageSize = oneOf(random, 0, 5)
	entries, _ := historyAll(ctx, c, req)
	for i, e := range entries {
		matches := strings.HasPrefix(e.Key, req.Key+req.Prefix) // only one of the two is set
		outOfOrder := i > 0 && e.Index < entries[i-1].Index
		if !matches || outOfOrder {
			withPrevious := entries[max(0, i-1) : i+1]
			return len(entries), fmt.Errorf("%+v returned %+v", req, withPrevious)
		}
	}
	return len(entries), nil
}
