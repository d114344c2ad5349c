package audit_test

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/audit"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// The log resumes twice, each time after the leader has stopped. The second time, the events that
// it needs have been compacted.
func TestAuditLogMatchesClusterHistory(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	c := nodetest.New(t, 3, func(_ int, _ *node.Config, deps *node.Deps) { deps.EventLog.Events = 40 })
	c.StartNodes()
	store, path, filter := c.Client(nil), filepath.Join(t.TempDir(), "audit.log"), audit.Filter{Renewals: true}
	// A new watch waits until its node has caught up with the leader.
	catchUp := func(source lease.Watcher) (index uint64) {
		for update, err := range source.Watch(ctx, lease.WatchRequest{}) {
			require.NoError(t, err)
			index = update.Position.Index
			break
		}
		return index
	}
	follow := func() {
		file, after, err := audit.OpenFile(path, filter)
		require.NoError(t, err)
		defer file.Close()
		require.NoError(t, audit.Follow(ctx, audit.Config{Source: store, Log: file, Filter: filter, After: after, Until: catchUp(store), MarkInterval: time.Minute}))
	}
	follow()
	for round, keys := range []int{3, 20} {
		var leader int
		polltest.Eventually(t, time.Minute, "a leader", func() bool {
			status, err := store.Status(ctx)
			leader = slices.IndexFunc(c.Peers, func(p node.Peer) bool { return p.ID == status.Leader })
			return err == nil && leader >= 0
		})
		for i := range keys {
			runLifecycle(ctx, t, store, fmt.Sprintf("%d/%d", round, i))
		}
		for i := range c.Peers { // a lagging node would serve the events without a gap
			catchUp(c.Client([]int{i}, client.WithFixedEndpoints()))
		}
		c.Stop(leader)
		follow()
		c.Start(leader)
	}

	text, err := os.ReadFile(path)
	require.NoError(t, err)
	var got, want, marks []string
	for line := range bytes.Lines(text) {
		var o audit.Operation
		var m audit.Mark
		require.NoError(t, json.Unmarshal(line, &o))
		if o.Op == audit.OpExpire { // the history has none
			continue
		}
		if o.Op != "" {
			got = append(got, fmt.Sprintf("%d %s %s %s %d @%d", o.Index, o.Op, o.Key, o.Owner, o.Epoch, o.AtMS))
		} else if err := json.Unmarshal(line, &m); err == nil && m.Event != audit.EventProgress {
			marks = append(marks, m.Event)
		}
	}
	history, err := store.History(ctx, lease.HistoryRequest{PageSize: lease.MaxPageSize})
	require.NoError(t, err)
	require.Empty(t, history.NextPageToken)
	for _, e := range history.Entries {
		want = append(want, fmt.Sprintf("%d %s %s %s %d @%d", e.Index, e.Op, e.Key, e.Owner, e.Epoch, e.At.Millis()))
	}
	require.Equal(t, want, got)
	// A lease that expires while the gap is filled evicts another event, which causes another gap.
	require.Equal(t, []string{audit.EventBegin, audit.EventGap}, slices.Compact(marks))
}

// runLifecycle applies each kind of mutation to key, and leaves a lease that expires soon.
func runLifecycle(ctx context.Context, t *testing.T, store lease.Store, key string) {
	t.Helper()
	granted, err := store.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Minute, Attributes: map[string]string{"addr": "h:1"}})
	require.NoError(t, err)
	_, err = store.Renew(ctx, lease.RenewRequest{Key: key, Owner: "o", Epoch: granted.Record.Epoch, TTL: time.Hour})
	require.NoError(t, err)
	_, err = store.Forget(ctx, lease.ForgetRequest{Key: key, Owner: "o", Epoch: granted.Record.Epoch})
	require.NoError(t, err)
	_, err = store.Release(ctx, lease.ReleaseRequest{Key: key, Owner: "o", Epoch: granted.Record.Epoch})
	require.NoError(t, err)
	_, err = store.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "p", TTL: lease.MinTTL})
	require.NoError(t, err)
}
