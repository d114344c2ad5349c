package main

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// TestHistoryUsesLocalTimeZone checks that tables have the user's time zone, and -o json
// has UTC.
func TestHistoryUsesLocalTimeZone(t *testing.T) {
	store, _ := pausedStore()
	cli := invocation{cluster: fakeCluster{Store: store}, zone: time.FixedZone("ELSE", -5*3600)}
	cli.run("acquire", "k", "--owner", "o")
	assert.Equal(t, `INDEX  TIME                      OPERATION  KEY  OWNER  EPOCH  SESSION
1      2030-01-01 22:04:05 ELSE  acquire    k    o      1      -
`, cli.run("history").stdout, "history")
	if got := cli.run("history", "-o", "json").stdout; !strings.Contains(got, `"wall_time":"2030-01-02T03:04:05.678Z"`) {
		t.Errorf("history printed %s, want wall_time in UTC", got)
	}
}

func keysInHistoryTable(table string) []string {
	const keyColumn = 5 // after the index, three words of time, and the operation
	var keys []string
	for line := range strings.Lines(table) {
		if words := strings.Fields(line); len(words) > keyColumn && words[0] != "INDEX" {
			keys = append(keys, words[keyColumn])
		}
	}
	return keys
}

func TestHistoryFilters(t *testing.T) {
	store, _ := pausedStore()
	cli := invocation{cluster: fakeCluster{Store: store}}
	for _, key := range []string{"a/1", "b/1", "a/2"} {
		cli.run("acquire", key, "--owner", "o")
	}
	for flags, want := range map[string][]string{
		"--prefix a/":                {"a/1", "a/2"},
		"--from-index 2":             {"b/1", "a/2"},
		"--prefix a/ --from-index 2": {"a/2"},
		"--from-index 4":             nil,
	} {
		table := cli.run(strings.Fields("history " + flags)...).stdout
		assert.Equal(t, want, keysInHistoryTable(table), flags)
	}
	got := cli.run("history", "a/1", "--prefix", "a/")
	assert.Equal(t, exitUsage, got.code, "a key and a prefix: code")
}

func TestHistoryEndsWhileEntriesKeepArriving(t *testing.T) {
	for _, args := range [][]string{{"history"}, {"history", "k"}, {"history", "--prefix", "k"}} {
		store, clock := pausedStore()
		acquire := func() {
			_, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Second})
			require.NoError(t, err)
		}
		for range 3 {
			clock.Advance(time.Minute)
			acquire()
		}
		pages := 0
		busy := leasetest.Override{Store: store, OnHistory: func(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
			pages++
			if pages > 1 && pages < 20 {
				clock.Advance(time.Minute)
				acquire()
			}
			req.PageSize = 1
			return store.History(ctx, req)
		}}
		got := invocation{cluster: fakeCluster{Store: busy}}.run(append(args, "-o", "json")...)
		assert.Equal(t, exitOK, got.code)
		assert.Len(t, indexesInHistoryJSON(t, got.stdout), 3, args)
	}
}

// pagedHistory has one entry on each page, and counts the pages that were read.
type pagedHistory struct {
	lease.Store
	walls []time.Time // when each entry was written; a page token is an index into it
	read  *int
}

func (h pagedHistory) History(_ context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
	n := 0
	if req.PageToken != "" {
		if _, err := fmt.Sscan(req.PageToken, &n); err != nil {
			return lease.HistoryPage{}, err
		}
	}
	*h.read++
	entry := lease.HistoryEntry{
		Index: uint64(n + 1), Op: lease.OpAcquire, Key: "k", Owner: "o", Epoch: uint64(n + 1), Wall: h.walls[n],
	}
	page := lease.HistoryPage{Entries: []lease.HistoryEntry{entry}}
	if n+1 < len(h.walls) {
		page.NextPageToken = fmt.Sprint(n + 1)
	}
	return page, nil
}

// TestHistorySince checks that all pages are read, since the clocks of leaders may
// differ, and that older entries are left out.
func TestHistorySince(t *testing.T) {
	store, _ := pausedStore()
	now := time.Now()
	hoursAgo := func(n int) time.Time { return now.Add(-time.Duration(n) * time.Hour) }
	walls := []time.Time{hoursAgo(6), hoursAgo(1), hoursAgo(50), hoursAgo(5)} // of entries 1 to 4
	for since, wantIndexes := range map[string][]int{
		"2h30m":                           {2},
		"24h":                             {1, 2, 4},
		hoursAgo(7).Format(time.RFC3339):  {1, 2, 4},
		hoursAgo(70).Format(time.RFC3339): {1, 2, 3, 4},
		"1s":                              nil,
	} {
		read := 0
		cli := invocation{cluster: fakeCluster{Store: pagedHistory{Store: store, walls: walls, read: &read}}}
		got := cli.run("history", "--since", since, "-o", "json")
		assert.Equal(t, exitOK, got.code, since+": code")
		assert.Equal(t, wantIndexes, indexesInHistoryJSON(t, got.stdout), since)
		assert.Equal(t, len(walls), read, since+": pages")
	}

	onlyOld := pagedHistory{walls: []time.Time{hoursAgo(6)}, read: new(int)}
	got := invocation{cluster: fakeCluster{Store: onlyOld}}.run("history", "--since", "1h")
	assert.Regexp(t, `^no history entries since 2.*, as far as history goes back\n$`, got.stdout)
}

func indexesInHistoryJSON(t *testing.T, text string) []int {
	t.Helper()
	var history struct{ Entries []struct{ Index int } }
	require.NoError(t, json.Unmarshal([]byte(text), &history))
	var indexes []int
	for _, entry := range history.Entries {
		indexes = append(indexes, entry.Index)
	}
	return indexes
}

func TestParseSince(t *testing.T) {
	zone := time.FixedZone("ELSE", -5*3600)
	now := time.Date(2030, 3, 4, 5, 6, 7, 8, zone)
	for text, want := range map[string]time.Time{
		"1h30m":                        now.Add(-90 * time.Minute),
		"250ms":                        now.Add(-250 * time.Millisecond),
		"2030-03-01":                   time.Date(2030, 3, 1, 0, 0, 0, 0, zone),
		"2030-03-01 04:05":             time.Date(2030, 3, 1, 4, 5, 0, 0, zone),
		"2030-03-01 04:05:06":          time.Date(2030, 3, 1, 4, 5, 6, 0, zone),
		"2030-03-01T04:05":             time.Date(2030, 3, 1, 4, 5, 0, 0, zone),
		"2030-03-01T04:05:06":          time.Date(2030, 3, 1, 4, 5, 6, 0, zone),
		"2030-03-01T04:05:06.7Z":       time.Date(2030, 3, 1, 4, 5, 6, 700_000_000, time.UTC),
		"2030-03-01T04:05:06+02:00":    time.Date(2030, 3, 1, 2, 5, 6, 0, time.UTC),
		"2030-03-01T04:05:06.507+0100": time.Date(2030, 3, 1, 3, 5, 6, 507_000_000, time.UTC), // as in the log
		"04:05":                        time.Date(2030, 3, 4, 4, 5, 0, 0, zone),
		"04:05:06":                     time.Date(2030, 3, 4, 4, 5, 6, 0, zone),
	} {
		got, err := parsePast("--since", text, now)
		if err != nil || !got.Equal(want) {
			t.Errorf("parsePast(%q) = %v, %v, want %v", text, got, err, want)
		}
	}
	for _, bad := range []string{"yesterday", "-1h", "0s", "7d", "2030-13-01", "1700000000"} {
		got := invocation{cluster: fakeCluster{}}.run("history", "--since", bad)
		assert.Equal(t, exitUsage, got.code, bad)
		assert.Contains(t, got.stderr, "--since ", bad)
	}
}

// TestListLimit checks that --limit counts over all pages, and that the output says
// whether there are more keys.
func TestListLimit(t *testing.T) {
	store, _ := pausedStore()
	const keys = lease.MaxPageSize + 5
	for k := range keys {
		_, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: fmt.Sprintf("k%04d", k), Owner: "o", TTL: time.Second})
		require.NoError(t, err)
	}
	cli := invocation{cluster: fakeCluster{Store: store}}
	for _, limit := range []int{1, 7, lease.MaxPageSize, lease.MaxPageSize + 1, keys - 1, keys, keys + 1} {
		more := limit < keys
		got := cli.run("list", "--limit", fmt.Sprint(limit), "-o", "json")
		assert.Equal(t, exitOK, got.code, "limit %d: code", limit)
		assert.Equal(t, min(limit, keys), strings.Count(got.stdout, `"key"`), "limit %d: keys", limit)
		assert.Equal(t, more, strings.HasSuffix(got.stdout, `],"more":true}`+"\n"), "limit %d: more", limit)
		table := cli.run("list", "--limit", fmt.Sprint(limit)).stdout
		notice := fmt.Sprintf("\noutput truncated by --limit %d\n", limit)
		assert.Equal(t, more, strings.HasSuffix(table, notice), "limit %d: truncation notice", limit)
	}
	assert.NotContains(t, cli.run("list", "-o", "json").stdout, "more", "without a limit")
	for _, bad := range []string{"0", "-1", "x"} {
		assert.Equal(t, exitUsage, cli.run("list", "--limit", bad).code, bad)
	}
}
