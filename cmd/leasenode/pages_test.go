package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// generatedCluster has total keys, history entries, sessions and waiters. It calls before for each page.
type generatedCluster struct {
	fakeCluster
	total  int
	before func(ctx context.Context, from int) error
}

// generatedKey is longest at the start, so that later rows would fit in narrower columns.
func generatedKey(i int) string {
	if i == 0 {
		return "a/long/<first>/key\u200b"
	}
	return fmt.Sprint("k", i)
}

// page visits the items of the page that begins at from, and returns where the next begins, or 0.
func (g generatedCluster) page(ctx context.Context, from int, visit func(i int)) (next int, err error) {
	if g.before != nil {
		if err := g.before(ctx, from); err != nil {
			return 0, err
		}
	}
	end := min(from+lease.MaxPageSize, g.total)
	for i := from; i < end; i++ {
		visit(i)
	}
	if end == g.total {
		return 0, nil
	}
	return end, nil
}

func (g generatedCluster) pageAt(ctx context.Context, token string, visit func(i int)) (string, error) {
	from, _ := strconv.Atoi(token)
	next, err := g.page(ctx, from, visit)
	if next == 0 {
		return "", err
	}
	return strconv.Itoa(next), err
}

func (g generatedCluster) List(ctx context.Context, req lease.ListRequest) (p lease.ListPage, err error) {
	p.NextPageToken, err = g.pageAt(ctx, req.PageToken, func(i int) {
		p.Results = append(p.Results, lease.Result{Record: lease.Record{Key: generatedKey(i), Owner: "o", Epoch: 1}})
	})
	return p, err
}

func (g generatedCluster) History(ctx context.Context, req lease.HistoryRequest) (p lease.HistoryPage, err error) {
	p.NextPageToken, err = g.pageAt(ctx, req.PageToken, func(i int) {
		p.Entries = append(p.Entries, lease.HistoryEntry{Key: generatedKey(i), Owner: "o"})
	})
	return p, err
}

func (g generatedCluster) Sessions(ctx context.Context, req lease.SessionsRequest) (p lease.SessionsPage, err error) {
	next, err := g.page(ctx, int(req.After), func(i int) {
		p.Sessions = append(p.Sessions, lease.Session{ID: lease.SessionID(i + 1), Owner: generatedKey(i)})
	})
	p.Next = lease.SessionID(next)
	return p, err
}

func (g generatedCluster) Waiters(ctx context.Context, req lease.WaitersRequest) (p lease.WaitersPage, err error) {
	p.Total = g.total
	_, err = g.page(ctx, req.Skip, func(i int) { p.Waiters = append(p.Waiters, lease.Waiter{Owner: generatedKey(i)}) })
	return p, err
}

// Each page is rejected for 2 s, and then takes 2 s. All pages together take longer than --timeout.
func TestListingWaitsForRateQuotaOnEachPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, command := range []string{"list", "history", "sessions", "waiters k"} {
			rejected := map[int]bool{}
			cluster := generatedCluster{total: 2001, before: func(ctx context.Context, from int) error {
				if !rejected[from] {
					rejected[from] = true
					return &lease.ExhaustedError{Quota: lease.QuotaRate, RetryAfter: 2 * time.Second}
				}
				<-time.After(2 * time.Second)
				return ctx.Err()
			}}
			got := invocation{cluster: cluster}.run(strings.Fields(command + " --timeout 5s")...)
			require.Equal(t, exitOK, got.code, "%s: %s", command, got.stderr)
			require.Equal(t, 1+cluster.total, strings.Count(got.stdout, "\n"), command)
		}
	})
}

func TestListingPrintsAsItReads(t *testing.T) {
	for _, command := range []string{"list", "history", "sessions", "list -o json", "history -o json", "sessions -o json"} {
		var stdout, stderr bytes.Buffer
		cluster := generatedCluster{total: 2001, before: func(_ context.Context, from int) error {
			if from > 0 {
				require.True(t, strings.Contains(stdout.String(), generatedKey(from-1)), "%s, before item %d", command, from)
			}
			return nil
		}}
		code := run(t.Context(), process{
			name: "leasenode", args: strings.Fields(command), stdout: &stdout, stderr: &stderr, zone: time.UTC,
			dial: func([]string, ...client.Option) (clusterClient, error) { return cluster, nil },
		})
		require.Equal(t, exitOK, code, stderr.String())
	}
}

func TestListingHasTheBytesOfOneThatIsPrintedWhole(t *testing.T) {
	for _, total := range []int{1, 999, 1000, 1001, 2000, 2500} {
		whole := listJSON{}
		rows := [][]string{{"KEY", "STATE", "OWNER", "EPOCH", "SESSION", "FORGOTTEN", "ATTRIBUTES"}}
		for i := range total {
			result := lease.Result{Record: lease.Record{Key: generatedKey(i), Owner: "o", Epoch: 1}}
			whole.Leases = append(whole.Leases, recordOf(result.Record, 0))
			rows = append(rows, listRow(result))
		}
		var table, object strings.Builder
		writeColumns(&table, rows)
		require.NoError(t, writeJSON(&object, whole))

		all := invocation{cluster: generatedCluster{total: total}}
		require.Equal(t, table.String(), all.run("list").stdout, total)
		require.Equal(t, object.String(), all.run("list", "-o", "json").stdout, total)

		limited := invocation{cluster: generatedCluster{total: total + 1}}.run("list", "-o", "json", "--limit", fmt.Sprint(total))
		require.Equal(t, strings.TrimSuffix(object.String(), "}\n")+`,"more":true}`+"\n", limited.stdout, total)
	}
}

func TestListingThatFailsHalfwayDoesNotLookComplete(t *testing.T) {
	i := invocation{cluster: generatedCluster{total: 2000, before: func(_ context.Context, from int) error {
		if from > 0 {
			return lease.ErrUnavailable
		}
		return nil
	}}}
	for _, command := range []string{"list", "history", "sessions"} {
		table := i.run(command)
		require.Equal(t, exitUnavailable, table.code)
		require.True(t, strings.HasSuffix(table.stdout, "\noutput truncated by an error\n"), command)

		got := i.run(command, "-o", "json")
		require.Equal(t, exitUnavailable, got.code)
		partial, last, _ := strings.Cut(got.stdout, "\n")
		require.False(t, json.Valid([]byte(partial)), command)
		var failure errorJSON
		require.NoError(t, json.Unmarshal([]byte(last), &failure))
		require.Equal(t, string(lease.CodeUnavailable), failure.Error.Reason)
	}

	// Nothing was printed yet, so the error is the only output.
	require.True(t, json.Valid([]byte(i.run("list", "--owner", "nobody", "-o", "json").stdout)))
}
