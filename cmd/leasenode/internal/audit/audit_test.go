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

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/audit"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// all is a trail of all operations.
var all = audit.Filter{Renewals: true}

// fixture is a trail of a store in memory, in a file.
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
func (tr *fixture) grant(key string, epoch uint64) {
	tr.t.Helper()
	ctx := tr.t.Context()
	_, acquired := tr.store.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Minute})
	_, renewed := tr.store.BatchRenew(ctx, slices.Repeat([]lease.RenewRequest{{Key: key, Owner: "o", Epoch: epoch, TTL: time.Minute}}, 2))
	_, released := tr.store.Release(ctx, lease.ReleaseRequest{Key: key, Owner: "o", Epoch: epoch})
	if err := errors.Join(acquired, renewed, released); err != nil {
		tr.t.Fatal(err)
	}
}

// follow writes the trail while do runs, and until all is written.
func (tr *fixture) follow(change func(*audit.Config), do func()) {
	tr.t.Helper()
	file, after, err := audit.OpenFile(tr.path, tr.filter)
	if err != nil {
		tr.t.Fatal(err)
	}
	defer file.Close()
	config := audit.Config{Source: tr.store, Log: file, Filter: tr.filter, After: after, MarkInterval: time.Minute}
	if change != nil {
		change(&config)
	}
	ctx, cancel := context.WithCancel(tr.t.Context())
	ended := make(chan error)
	go func() { ended <- audit.Follow(ctx, config) }()
	synctest.Wait()
	do()
	synctest.Wait()
	cancel()
	if err := <-ended; err != nil {
		tr.t.Error(err)
	}
}

// position returns the position of the last line.
func (tr *fixture) position() lease.Position {
	tr.t.Helper()
	file, position, err := audit.OpenFile(tr.path, all)
	if err != nil {
		tr.t.Fatal(err)
	}
	_ = file.Close()
	return position
}

// lines returns the lines of the trail in short.
func (tr *fixture) lines() (lines []string) {
	tr.t.Helper()
	text, err := os.ReadFile(tr.path)
	if err != nil {
		tr.t.Fatal(err)
	}
	for line := range bytes.Lines(text) {
		var l struct {
			audit.Operation
			Event      string `json:"event"`
			AfterIndex uint64 `json:"after_index"`
		}
		if err := json.Unmarshal(line, &l); err != nil {
			tr.t.Fatalf("%s: %v", line, err)
		}
		short := fmt.Sprintf("%d %s%s", l.Index, l.Op, l.Event)
		if l.Key != "" {
			short += fmt.Sprintf(" %s %d", l.Key, l.Epoch)
		}
		if l.AfterIndex > 0 {
			short += fmt.Sprintf(" after %d", l.AfterIndex)
		}
		if l.Recovered {
			short += " recovered"
		}
		if l.Position != "" {
			short += " ."
		}
		lines = append(lines, short)
	}
	return lines
}

func (tr *fixture) check(want ...string) {
	tr.t.Helper()
	if got := tr.lines(); !slices.Equal(got, want) {
		tr.t.Errorf("got\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

func TestAnAuditLogGoesOnWhereItHasStopped(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tr := newFixture(t)
		tr.grant("before", 1)
		tr.follow(nil, func() { tr.grant("a", 1) })
		tr.grant("a", 2)
		tr.follow(nil, func() { tr.grant("b", 1) })
		tr.check(
			"3 begin .",
			"4 acquire a 1 .", "5 renew a 1", "5 renew a 1 .", "6 release a 1 .",
			"7 acquire a 2 .", "8 renew a 2", "8 renew a 2 .", "9 release a 2 .",
			"10 acquire b 1 .", "11 renew b 1", "11 renew b 1 .", "12 release b 1 .",
		)
	})
}

func TestAnAuditLogHasOneWriter(t *testing.T) {
	path := filepath.Join(t.TempDir(), "audit.log")
	first, _, err := audit.OpenFile(path, all)
	require.NoError(t, err)
	if _, _, err := audit.OpenFile(path, all); !errors.As(err, new(*audit.LockedError)) {
		t.Errorf("while another writes: %v", err)
	}
	require.NoError(t, first.Close())
	next, _, err := audit.OpenFile(path, all)
	require.NoError(t, err)
	if err := next.Close(); err != nil {
		t.Error(err)
	}
}

// A crash can cut the last write anywhere. What is missing comes again, and nothing twice.
// What a trail has left out would be a gap that nobody sees.
func TestAnAuditLogKeepsItsSelection(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tr := newFixture(t)
		tr.follow(nil, func() { tr.grant("a", 1) })
		position := tr.position()
		for _, other := range []audit.Filter{{Prefix: "a", Renewals: true}, {}} {
			if _, _, err := audit.OpenFile(tr.path, other); !errors.As(err, new(*audit.FilterMismatchError)) {
				t.Errorf("%+v: %v", other, err)
			}
		}
		tr.path += ".next" // as after a rotation
		tr.follow(func(c *audit.Config) { c.After, c.Begin = position, true }, func() {})
		if after := tr.position(); after != position {
			t.Errorf("the next file goes on after %v", after)
		}
		if _, _, err := audit.OpenFile(tr.path, audit.Filter{}); !errors.As(err, new(*audit.FilterMismatchError)) {
			t.Errorf("the next file, without renewals: %v", err)
		}
	})
}

func TestAnAuditLogGoesOnAfterACrash(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tr := newFixture(t)
		tr.follow(nil, func() { tr.grant("a", 1) })
		whole, err := os.ReadFile(tr.path)
		require.NoError(t, err)
		want := tr.lines()
		first := bytes.IndexByte(whole, '\n') + 1
		for length := first; length < len(accessible); length += 7 {
			require.NoError(t, os.WriteFile(tr.path, whole[:length], 0o600))
			tr.follow(nil, func() {})
			if got := tr.lines(); !slices.Equal(got, want) {
				t.Fatalf("cut after %d bytes: got %q, want %q", length, got, want)
			}
		}
		for text, isTrail := range map[string]bool{
			string(whole[:first-1]):            true, // it begins anew
			string(whole[:5]):                  true,
			"a line":                           false,
			"a line\n":                         false,
			string(accessible) + "a line\n":    false, // which is not removed
			string(accessible) + "a part":      false,
			string(accessible) + "{\"a\":1}\n": false,
		} {
			require.NoError(t, os.WriteFile(tr.path, []byte(text), 0o600))
			file, _, err := audit.OpenFile(tr.path, all)
			if isTrail != (err == nil) || !isTrail && !errors.As(err, new(*audit.NotAuditLogError)) {
				t.Errorf("%q: %v", text, err)
			}
			if err == nil {
				_ = file.Close()
			} else if left, _ := os.ReadFile(tr.path); string(left) != text {
				t.Errorf("of %q, %q is left", text, left)
			}
		}
	})
}

// TestAGapIsALine has the store give up its events while nobody writes the trail.
func TestAGapIsALine(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tr := newFixture(t)
		tr.follow(nil, func() { tr.grant("a", 1) })
		for epoch := range uint64(leasetest.RetainedGrants) {
			tr.grant("a", epoch+2)
		}
		tr.store.Compact()
		tr.follow(func(c *audit.Config) { c.Renewals = false }, func() { tr.grant("b", 1) })
		want := []string{"0 begin .", "1 acquire a 1 .", "2 renew a 1", "2 renew a 1 .", "3 release a 1 .", "51 gap after 3"}
		for epoch := range leasetest.RetainedGrants {
			want = append(want, fmt.Sprintf("%d acquire a %d recovered .", 3*epoch+4, epoch+2), fmt.Sprintf("%d release a %d recovered .", 3*epoch+6, epoch+2))
		}
		tr.check(append(want, "52 acquire b 1 .", "54 release b 1 .")...)
	})
}

// busySource keeps the events of the last few log entries. It gets a grant, which is three entries,
// during each request for history, until it has 80.
type busySource struct {
	*fixture
	kept, grants uint64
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
	oldest := lease.Position{ClusterID: req.After.ClusterID, Index: 3*s.grants - s.kept}
	if req.After == (lease.Position{}) || req.After.Index >= oldest.Index {
		return s.store.Watch(ctx, req)
	}
	return func(yield func(lease.WatchUpdate, error) bool) {
		yield(lease.WatchUpdate{}, &lease.CompactedError{After: req.After, Oldest: oldest})
	}
}

// In a busy cluster, the oldest event is gone by the time the gap before it is filled.
func TestAnAuditLogCatchesUpWithABusyCluster(t *testing.T) {
	for _, test := range []struct {
		kept uint64
		gaps []string
	}{
		{60, []string{"30 gap", "39 gap after 30"}},
		{3, []string{"87 gap", "93 gap after 87"}}, // no gap ends in the future
	} {
		bubble.Test(t, func(t *testing.T) {
			tr := newFixture(t)
			tr.follow(nil, func() {})
			busy := &busySource{fixture: tr, kept: test.kept}
			for range 30 {
				busy.grantNext()
			}
			tr.follow(func(c *audit.Config) { c.Source = busy }, func() {})
			with := func(word string) []string {
				return slices.DeleteFunc(tr.lines(), func(line string) bool { return !strings.Contains(line, word) })
			}
			if gaps, releases := with("gap"), len(with("release")); !slices.Equal(gaps, test.gaps) || releases != int(busy.grants) {
				t.Errorf("%d of %d releases, and the gaps %q, want %q", releases, busy.grants, gaps, test.gaps)
			}
		})
	}
}

// stopper ends a trail after the first of its writes that has a recovered operation.
type stopper struct {
	io.Writer
	stop func()
}

func (s stopper) Write(p []byte) (int, error) {
	if bytes.Contains(p, []byte("recovered")) {
		s.stop()
	}
	return s.Writer.Write(p)
}

// A trail that is ended while it fills a gap goes on from there, and repeats nothing.
func TestAGapThatIsFilledInParts(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tr := newFixture(t)
		tr.follow(nil, func() {})
		for i := range 400 { // more than a page of history
			tr.grant(fmt.Sprint(i), 1)
		}
		tr.store.Compact()
		for range 3 {
			tr.follow(func(c *audit.Config) {
				ctx, cancel := context.WithCancel(t.Context())
				t.Cleanup(cancel)
				c.Source, c.Log = endedSource{c.Source, ctx}, stopper{c.Log, cancel}
			}, func() {})
		}
		seen := map[string]bool{}
		for _, line := range tr.lines() {
			if strings.Contains(line, "release") && seen[line] {
				t.Fatalf("%q is there twice", line)
			}
			seen[line] = true
		}
		if !seen["1200 release 399 1 recovered ."] {
			t.Errorf("the last of %d lines is %q", len(tr.lines()), tr.lines()[len(tr.lines())-1])
		}
	})
}

// endedSource has no more history once ctx has ended.
type endedSource struct {
	audit.Source
	ctx context.Context
}

func (s endedSource) History(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error) {
	if s.ctx.Err() != nil {
		<-ctx.Done()
		return lease.HistoryPage{}, ctx.Err()
	}
	return s.Source.History(ctx, req)
}

// In a quiet cluster the trail says how far it reaches, so that it can go on later.
func TestAnAuditLogSaysHowFarItReaches(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tr := newFixture(t)
		tr.filter.Prefix = "a/"
		tr.follow(nil, func() {
			tr.grant("b", 1)
			time.Sleep(90 * time.Second)
			tr.grant("b", 2)
			time.Sleep(10 * time.Second)
		})
		tr.check("0 begin .", "3 progress .", "6 progress .")
		tr.store.Compact()
		tr.follow(nil, func() { tr.grant("a/1", 1) })
		tr.check("0 begin .", "3 progress .", "6 progress .", "7 acquire a/1 1 .", "8 renew a/1 1", "8 renew a/1 1 .", "9 release a/1 1 .")
	})
}

func TestAnAuditLogUpToAnIndex(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tr := newFixture(t)
		tr.follow(nil, func() {})
		tr.grant("a", 1)
		tr.grant("a", 2)
		for until := uint64(1); until <= 6; until++ {
			tr.follow(func(c *audit.Config) { c.Until = until }, func() {})
			if got := tr.lines(); !strings.HasPrefix(got[len(got)-1], fmt.Sprint(until, " ")) {
				t.Errorf("up to %d: %q", until, got)
			}
		}
		if got := len(tr.lines()); got != 1+8 {
			t.Errorf("%d lines: %q", got, tr.lines())
		}
	})
}

// fullDisk takes the first write, and no other. Something happens after each.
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

func TestWhatEndsAnAuditLog(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tr := newFixture(t)
		c := audit.Config{Source: tr.store, Log: &fullDisk{func() { tr.grant("a", 1) }, func() {}}}
		if err := audit.Follow(t.Context(), c); !errors.Is(err, os.ErrClosed) {
			t.Errorf("a trail that cannot be written: %v", err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		c.Log = &fullDisk{func() { tr.grant("b", 1) }, cancel}
		if err := audit.Follow(ctx, c); !errors.Is(err, os.ErrClosed) {
			t.Errorf("a trail that cannot be written, and is ended: %v", err)
		}
		c.After = lease.Position{ClusterID: "other", Index: 1}
		if err := audit.Follow(t.Context(), c); lease.CodeOf(err) != lease.CodeInvalid {
			t.Errorf("a position of another cluster: %v", err)
		}
	})
}
