package audit_test

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"iter"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/audit"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// all selects every operation.
var all = audit.Filter{Renewals: true}

// fixture writes the audit log of an in-memory store to a file.
type fixture struct {
	t      *testing.T
	store  *leasetest.Memory
	path   string
	filter audit.Filter
}

func newFixture(t *testing.T) *fixture {
	return &fixture{t: t, store: leasetest.NewMemory(leasetest.NewManualClock(time.Unix(1_900_000_000, 0))), path: filepath.Join(t.TempDir(), "audit.log"), filter: all}
}

// grant acquires key, renews it twice at the same instant, and releases it.
func (f *fixture) grant(key string, epoch uint64) {
	f.t.Helper()
	ctx := f.t.Context()
	_, acquired := f.store.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Minute})
	_, renewed := f.store.BatchRenew(ctx, slices.Repeat([]lease.RenewRequest{{Key: key, Owner: "o", Epoch: epoch, TTL: time.Minute}}, 2))
	_, released := f.store.Release(ctx, lease.ReleaseRequest{Key: key, Owner: "o", Epoch: epoch})
	require.NoError(f.t, errors.Join(acquired, renewed, released))
}

// follow writes the audit log while do runs, and returns once it has caught up.
func (f *fixture) follow(change func(*audit.Config), do func()) {
	f.t.Helper()
	file, after, err := audit.OpenFile(f.path, f.filter)
	require.NoError(f.t, err)
	defer file.Close()
	config := audit.Config{Source: f.store, Log: file, Filter: f.filter, After: after, MarkInterval: time.Minute}
	if change != nil {
		change(&config)
	}
	ctx, cancel := context.WithCancel(f.t.Context())
	ended := make(chan error)
	go func() { ended <- audit.Follow(ctx, config) }()
	synctest.Wait()
	do()
	synctest.Wait()
	cancel()
	assert.NoError(f.t, <-ended)
}

// position returns the position of the last line.
func (f *fixture) position() lease.Position {
	f.t.Helper()
	file, position, err := audit.OpenFile(f.path, all)
	require.NoError(f.t, err)
	_ = file.Close()
	return position
}

// lines returns a summary of each line of the audit log.
func (f *fixture) lines() (lines []string) {
	f.t.Helper()
	text, err := os.ReadFile(f.path)
	require.NoError(f.t, err)
	for line := range bytes.Lines(text) {
		var l struct {
			audit.Operation
			Event      string `json:"event"`
			AfterIndex uint64 `json:"after_index"`
		}
		if err := json.Unmarshal(line, &l); err != nil {
			f.t.Fatalf("decode audit line %s: %v", line, err)
		}
		summary := fmt.Sprintf("%d %s%s", l.Index, l.Op, l.Event)
		if l.Key != "" {
			summary += fmt.Sprintf(" %s %d", l.Key, l.Epoch)
		}
		if l.AfterIndex > 0 {
			summary += fmt.Sprintf(" after %d", l.AfterIndex)
		}
		if l.Recovered {
			summary += " recovered"
		}
		if l.Position != "" {
			summary += " ."
		}
		lines = append(lines, summary)
	}
	return lines
}

func (f *fixture) checkLines(want ...string) {
	f.t.Helper()
	if got := f.lines(); !slices.Equal(got, want) {
		f.t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func TestFollowResumesFromLastPosition(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.grant("before", 1)
		f.follow(nil, func() { f.grant("a", 1) })
		f.grant("a", 2)
		f.follow(nil, func() { f.grant("b", 1) })
		f.checkLines(
			"3 begin .",
			"4 acquire a 1 .", "5 renew a 1", "5 renew a 1 .", "6 release a 1 .",
			"7 acquire a 2 .", "8 renew a 2", "8 renew a 2 .", "9 release a 2 .",
			"10 acquire b 1 .", "11 renew b 1", "11 renew b 1 .", "12 release b 1 .",
		)
	})
}

func TestOpenFileAllowsOneWriter(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	first, _, err := audit.OpenFile(path, all)
	require.NoError(t, err)
	if _, _, err := audit.OpenFile(path, all); !errors.As(err, new(*audit.LockedError)) {
		t.Errorf("second OpenFile() = %v, want a LockedError", err)
	}
	require.NoError(t, first.Close())
	next, _, err := audit.OpenFile(path, all)
	require.NoError(t, err)
	assert.NoError(t, next.Close())
}

// Changing the filter would leave an unreported gap in the log.
func TestOpenFileRejectsFilterMismatch(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.follow(nil, func() { f.grant("a", 1) })
		position := f.position()
		for _, other := range []audit.Filter{{Prefix: "a", Renewals: true}, {}} {
			if _, _, err := audit.OpenFile(f.path, other); !errors.As(err, new(*audit.FilterMismatchError)) {
				t.Errorf("OpenFile(%+v) = %v, want a FilterMismatchError", other, err)
			}
		}
		f.path += ".next" // as after a rotation
		f.follow(func(c *audit.Config) { c.After, c.Begin = position, true }, func() {})
		if after := f.position(); after != position {
			t.Errorf("position after rotation = %v, want %v", after, position)
		}
		if _, _, err := audit.OpenFile(f.path, audit.Filter{}); !errors.As(err, new(*audit.FilterMismatchError)) {
			t.Errorf("OpenFile(rotated log, no renewals) = %v, want a FilterMismatchError", err)
		}
	})
}

func TestFollowResumesAfterTornWrite(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.follow(nil, func() { f.grant("a", 1) })
		whole, err := os.ReadFile(f.path)
		require.NoError(t, err)
		want := f.lines()
		first := bytes.IndexByte(whole, '\n') + 1
		for length := first; length < len(whole); length += 7 {
			require.NoError(t, os.WriteFile(f.path, whole[:length], 0o600))
			f.follow(nil, func() {})
			if got := f.lines(); !slices.Equal(got, want) {
				t.Fatalf("truncated to %d bytes: got %q, want %q", length, got, want)
			}
		}
		for text, valid := range map[string]bool{
			string(whole[:first-1]):       true, // the log restarts
			string(whole[:5]):             true,
			"a line":                      false,
			"a line\n":                    false,
			string(whole) + "a line\n":    false, // foreign text is not removed
			string(whole) + "a part":      false,
			string(whole) + "{\"a\":1}\n": false,
		} {
			require.NoError(t, os.WriteFile(f.path, []byte(text), 0o600))
			file, _, err := audit.OpenFile(f.path, all)
			if valid != (err == nil) || !valid && !errors.As(err, new(*audit.NotAuditLogError)) {
				t.Errorf("OpenFile(%q) = %v, want accepted: %t", text, err, valid)
			}
			if err == nil {
				_ = file.Close()
			} else if left, _ := os.ReadFile(f.path); string(left) != text {
				t.Errorf("failed OpenFile changed %q to %q", text, left)
			}
		}
	})
}

// The store compacts its events while Follow is not running.
func TestFollowRecordsGap(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.follow(nil, func() { f.grant("a", 1) })
		for epoch := range uint64(leasetest.RetainedGrants) {
			f.grant("a", epoch+2)
		}
		f.store.Compact()
		f.follow(func(c *audit.Config) { c.Renewals = false }, func() { f.grant("b", 1) })
		want := []string{"0 begin .", "1 acquire a 1 .", "2 renew a 1", "2 renew a 1 .", "3 release a 1 .", "51 gap after 3"}
		for epoch := range leasetest.RetainedGrants {
			want = append(want, fmt.Sprintf("%d acquire a %d recovered .", 3*epoch+4, epoch+2), fmt.Sprintf("%d release a %d recovered .", 3*epoch+6, epoch+2))
		}
		f.checkLines(append(want, "52 acquire b 1 .", "54 release b 1 .")...)
	})
}

// busySource keeps the events of the last few log entries. It gets a grant, which is three entries,
// during each request for history, until it has 80.
type busySource struct {
	*fixture
	retained, grants uint64
}

func (s *busySource) grantNext() {
	s.grants++
	s.grant(fmt.Sprint(s.grants), 1)
}

func (s *busySource) History(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
	if s.grants < 80 {
		s.grantNext()
	}
	return s.store.History(ctx, req)
}

func (s *busySource) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	oldest := lease.Position{ClusterID: req.After.ClusterID, Index: 3*s.grants - s.retained}
	if req.After == (lease.Position{}) || req.After.Index >= oldest.Index {
		return s.store.Watch(ctx, req)
	}
	return func(yield func(lease.WatchUpdate, error) bool) {
		yield(lease.WatchUpdate{}, &lease.CompactedError{After: req.After, Oldest: oldest})
	}
}

// In a busy cluster, the oldest event is compacted by the time the gap before it is filled.
func TestFollowCatchesUpWithBusyCluster(t *testing.T) {
	for _, test := range []struct {
		retained uint64
		gaps     []string
	}{
		{60, []string{"30 gap", "39 gap after 30"}},
		{3, []string{"87 gap", "93 gap after 87"}}, // no gap ends in the future
	} {
		bubble.Test(t, func(t *testing.T) {
			f := newFixture(t)
			f.follow(nil, func() {})
			busy := &busySource{fixture: f, retained: test.retained}
			for range 30 {
				busy.grantNext()
			}
			f.follow(func(c *audit.Config) { c.Source = busy }, func() {})
			linesWith := func(word string) []string {
				return slices.DeleteFunc(f.lines(), func(line string) bool { return !strings.Contains(line, word) })
			}
			if gaps, releases := linesWith("gap"), len(linesWith("release")); !slices.Equal(gaps, test.gaps) || releases != int(busy.grants) {
				t.Errorf("got %d of %d releases and gaps %q, want all releases and %q", releases, busy.grants, gaps, test.gaps)
			}
		})
	}
}

// stoppingWriter calls stop when a recovered operation is written.
type stoppingWriter struct {
	io.Writer
	stop func()
}

func (s stoppingWriter) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("recovered")) {
		s.stop()
	}
	return s.Writer.Write(p)
}

// Stopping Follow while it fills a gap must not cause duplicates.
func TestFollowResumesPartiallyFilledGap(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.follow(nil, func() {})
		for i := range 400 { // more than a page of history
			f.grant(fmt.Sprint(i), 1)
		}
		f.store.Compact()
		for range 3 {
			f.follow(func(c *audit.Config) {
				ctx, cancel := context.WithCancel(t.Context())
				t.Cleanup(cancel)
				c.Source, c.Log = stallingSource{c.Source, ctx}, stoppingWriter{c.Log, cancel}
			}, func() {})
		}
		seen := map[string]bool{}
		for _, line := range f.lines() {
			if strings.Contains(line, "release") && seen[line] {
				t.Fatalf("duplicate line %q", line)
			}
			seen[line] = true
		}
		if !seen["1200 release 399 1 recovered ."] {
			t.Errorf("line %d = %q, want the recovered release of key 399", len(f.lines()), f.lines()[len(f.lines())-1])
		}
	})
}

// stallingSource blocks History calls once ctx is done.
type stallingSource struct {
	audit.Source
	ctx context.Context
}

func (s stallingSource) History(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
	if s.ctx.Err() != nil {
		<-ctx.Done()
		return lease.HistoryPage{}, ctx.Err()
	}
	return s.Source.History(ctx, req)
}

// Progress lines let an idle log resume after a compaction without a gap.
func TestFollowRecordsProgress(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.filter.Prefix = "a/"
		f.follow(nil, func() {
			f.grant("b", 1)
			time.Sleep(90 * time.Second)
			f.grant("b", 2)
			time.Sleep(10 * time.Second)
		})
		f.checkLines("0 begin .", "3 progress .", "6 progress .")
		f.store.Compact()
		f.follow(nil, func() { f.grant("a/1", 1) })
		f.checkLines("0 begin .", "3 progress .", "6 progress .", "7 acquire a/1 1 .", "8 renew a/1 1", "8 renew a/1 1 .", "9 release a/1 1 .")
	})
}

func TestFollowStopsAtUntil(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFixture(t)
		f.follow(nil, func() {})
		f.grant("a", 1)
		f.grant("a", 2)
		for until := uint64(1); until <= 6; until++ {
			f.follow(func(c *audit.Config) { c.Until = until }, func() {})
			if got := f.lines(); !strings.HasPrefix(got[len(got)-1], fmt.Sprint(until, " ")) {
				t.Errorf("Follow(Until: %d) wrote %q, want that index last", until, got)
			}
		}
		if got := len(f.lines()); got != 1+8 {
			t.Errorf("got %d lines, want 9: %q", got, f.lines())
		}
	})
}

// fullDisk accepts only the first write. It calls written or rejected after each one.
type fullDisk struct{ written, rejected func() }

func (d *fullDisk) Write(p []byte) (int, error) {
	if d.written == nil {
		d.rejected()
		return 0, os.ErrClosed
	}
	d.written()
	d.written = nil
	return len(p), nil
}

func TestFollowErrors(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFixture(t)
		c := audit.Config{Source: f.store, Log: &fullDisk{func() { f.grant("a", 1) }, func() {}}}
		if err := audit.Follow(t.Context(), c); !errors.Is(err, os.ErrClosed) {
			t.Errorf("Follow(failing writer) = %v, want ErrClosed", err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		c.Log = &fullDisk{func() { f.grant("b", 1) }, cancel}
		if err := audit.Follow(ctx, c); !errors.Is(err, os.ErrClosed) {
			t.Errorf("Follow(failing writer, canceled) = %v, want ErrClosed", err)
		}
		c.After = lease.Position{ClusterID: "other", Index: 1}
		if err := audit.Follow(t.Context(), c); lease.CodeOf(err) != lease.CodeInvalid {
			t.Errorf("Follow(position of another cluster) = %v, want INVALID", err)
		}
	})
}

func TestFollowLogsExpiryOfAttachedLease(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f, ctx, clock := newFixture(t), t.Context(), leasetest.NewManualClock(time.Unix(1_900_000_000, 0))
		f.store = leasetest.NewMemory(clock)
		var last lease.SessionResult
		f.follow(nil, func() {
			_, acquired := f.store.Acquire(ctx, lease.AcquireRequest{Key: "a", Owner: "o", TTL: time.Minute})
			_, opened := f.store.OpenSession(ctx, lease.OpenSessionRequest{Owner: "o", TTL: time.Minute})
			_, err := f.store.Renew(ctx, lease.RenewRequest{Key: "a", Owner: "o", Epoch: 1, TTL: time.Minute, Session: 1})
			require.NoError(t, errors.Join(acquired, opened, err))
			clock.Advance(time.Second)
			last, err = f.store.RenewSession(ctx, lease.RenewSessionRequest{Session: 1, Owner: "o"})
			require.NoError(t, err)
			clock.Advance(time.Hour)
			f.grant("b", 1)
		})
		text, err := os.ReadFile(f.path)
		require.NoError(t, err)
		assert.Regexp(t, `"op":"renew","key":"a".*"session":1,`, string(text))
		assert.Regexp(t, fmt.Sprintf(`"op":"expire","key":"a".*"lease_until_ms":%d,`, last.Session.Until.Millis()), string(text))
	})
}
