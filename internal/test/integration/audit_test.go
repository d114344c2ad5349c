package integration_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/app/audit"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/node"
)

// TestAnAuditLogIsTheHistory writes a trail in parts, each after the leader has failed, and holds it against
// the history. Before the last part the nodes give up events that it needs.
func TestAnAuditLogIsTheHistory(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 3)
	c.change = func(_ *node.Config, deps *node.Deps) { deps.EventLog = eventlog.Limits{Events: 40} }
	c.startAll()
	client, path := c.dial(), filepath.Join(t.TempDir(), "trail")
	selection := audit.Filter{Renewals: true}
	write := func() {
		t.Helper()
		file, after, err := audit.OpenFile(path, selection)
		if err != nil {
			t.Fatal(err)
		}
		defer file.Close()
		if err := audit.Follow(c.within(time.Minute), audit.Config{
			Source: client, Log: file, Filter: selection, After: after, Until: c.here(client).Index, MarkInterval: time.Minute,
		}); err != nil {
			t.Fatal(err)
		}
	}
	write()
	for part, keys := range []int{3, 20} {
		leader := c.leader()
		c.live(client, fmt.Sprint("part ", part), keys)
		c.catchUp() // a lagging node would serve the events without a gap
		c.Stop(leader)
		write()
		c.Start(leader)
	}
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	var got, want, marks []string
	for line := range bytes.Lines(text) {
		var o audit.Operation
		var m audit.Mark
		if err := json.Unmarshal(line, &o); err != nil {
			t.Fatal(err)
		}
		if o.Op != "" {
			got = append(got, fmt.Sprintf("%d %s %s %s %d @%d", o.Index, o.Op, o.Key, o.Owner, o.Epoch, o.AtMS))
		} else if err := json.Unmarshal(line, &m); err == nil && m.Event != audit.EventProgress {
			marks = append(marks, m.Event)
		}
	}
	for _, e := range allHistory(c.within(time.Minute), t, client) {
		want = append(want, fmt.Sprintf("%d %s %s %s %d @%d", e.Index, e.Op, e.Key, e.Owner, e.Epoch, e.At.Millis()))
	}
	if !slices.Equal(got, want) {
		t.Errorf("%d operations, and %d in the history:\n%q\n%q", len(got), len(want), got, want)
	}
	// A lease that expires while the gap is filled evicts another event, which makes another gap.
	if !slices.Equal(slices.Compact(marks), []string{audit.EventBegin, audit.EventGap}) {
		t.Errorf("marks: %q", marks)
	}
}
