package raftnet_test

// These tests cover a rolling upgrade to a new format of log entries. A cluster writes its log in one "entry
// version". The leader raises it only once all members support the next one, and until then rejects requests that
// need it.
//
// To have such requests, TestNextEntryVersion (../version_test.go) compiles this file with a patched copy of the
// source. There, fsm.EntryVersion is one higher than it really is, and the operation evict and the setting
// retire-after-ms pretend to be new. So in this file, fsm.EntryVersion is the next version, and
// fsm.EntryVersion-1 the old one, with which each cluster starts.
//
// The helpers are those of the other tests of raftnet. synctest.Test simulates time, so sleeps cost nothing.

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// upgrading is a fake of the member list, from which the leader learns which versions the other nodes support.
// All nodes of a test really run the same code. The fake claims that member n2 has the old binary until upgraded
// is set, and that a node named "old", which also has it, is waiting to join.
type upgrading struct {
	joining  // another fake, which supplies the remaining methods, and the hook reach
	upgraded atomic.Bool
}

// EntryVersion returns the highest version that all members support.
func (u *upgrading) EntryVersion() uint64 {
	if u.upgraded.Load() {
		return fsm.EntryVersion
	}
	return fsm.EntryVersion - 1
}

// Outdated returns the members that a rejection names as needing an upgrade.
func (*upgrading) Outdated(uint64) []string { return []string{"n2"} }

// Pending returns the nodes that are waiting to join.
func (*upgrading) Pending() []peer.PendingNode {
	return []peer.PendingNode{{ID: "old", Incarnation: "new", PeerAddr: "old", EntryVersion: fsm.EntryVersion - 1}}
}

// configure installs the fake, and has the leader raise the version once all members have supported it for 1 s.
func (u *upgrading) configure(cfg *raftnet.Config) {
	cfg.Members = u
	cfg.Tuning.VersionDelay = time.Second
}

// upgrade pretends that n2 was upgraded, and gives the leader enough time to raise the version.
func (u *upgrading) upgrade() {
	u.upgraded.Store(true)
	time.Sleep(5 * time.Second)
}

// useNextVersion sends m the three requests that need the next version, and returns their errors by name. The
// restore needs it because its backup claims to come from a cluster at that version.
func useNextVersion(m *member) map[string]error {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	settings := fsm.DefaultSettings()
	settings.EntryVersion = fsm.EntryVersion
	errs := map[string]error{}
	_, errs["restore"] = m.Restore(ctx, fsm.EncodeRestoreStep(fsm.RestoreStep{
		ID:    "r",
		Begin: &fsm.RestoreBegin{BaseEpoch: 1, Settings: settings},
	}))
	_, errs["setting"] = m.ChangeSettings(ctx, map[string]uint64{"retire-after-ms": 0})
	_, errs["evict"] = m.Propose(ctx, []protocol.Mutation{{Op: lease.OpEvict, Key: "k", Epoch: 1, Mode: lease.EvictNow}})
	return errs
}

// The requests are rejected while n2 has the old binary. After its upgrade they succeed, even on a new leader.
func TestNextVersionWaitsForAllMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var u upgrading
		c := openClusterWith(t, 3, u.configure)
		defer c.close()
		l := c.leader()
		for operation, err := range useNextVersion(l) {
			if e, ok := errors.AsType[*lease.NotSupportedError](err); !ok || !slices.Equal(e.Members, []string{"n2"}) {
				t.Errorf("%s before the upgrade = %v, want a NotSupportedError naming n2", operation, err)
			}
		}
		u.upgrade()
		// Force an election. A new leader begins its term with an entry that carries settings, and that entry must
		// not lower the version again. c.leader(l) waits for a leader other than l.
		c.isolate(l)
		defer c.heal()
		for operation, err := range useNextVersion(c.leader(l)) {
			if err != nil {
				t.Errorf("%s after the upgrade = %v, want nil", operation, err)
			}
		}
	})
}

// The version is one of the cluster's settings, which a node learns from the log. A leader that has not applied
// any entry cannot know whether a request is supported, so it must respond "unavailable", which clients retry.
func TestNextVersionIsUnavailableUntilSettingsAreLoaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var resume func()
		c := openClusterWith(t, 1, func(cfg *raftnet.Config) {
			// Block writes to the log until resume is called. Votes go to the underlying store, which does not block, so the
			// node wins its election, but cannot commit its first entry.
			log := cfg.Stores.Logs.(*slowLog)
			cfg.Stores.Stable, resume = log.StableStore, log.hang()
		})
		defer c.close()
		time.Sleep(5 * time.Second)
		m := c.members[0]
		if _, loaded := m.fsm.Settings(); loaded || !m.Elected() {
			t.Errorf("settings loaded: %v, elected: %v; want false, true", loaded, m.Elected())
		}
		for operation, err := range useNextVersion(m) {
			if !errors.Is(err, lease.ErrUnavailable) {
				t.Errorf("%s before settings are loaded = %v, want ErrUnavailable", operation, err)
			}
		}
		resume()
		c.leader()
	})
}

// Adding a node races with raising the version:
//
//  1. The leader checks that the node "old" supports the cluster's version, which is still the old one.
//  2. The leader contacts that node. In this test, that calls u.reach.
//  3. Meanwhile, the last member is upgraded, so all current members support the next version.
//  4. The leader adds the node.
//
// If the leader raised the version at step 3, the new member could not read the log.
func TestNextVersionIsNotRaisedWhileANodeIsAdded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var u upgrading
		c := openClusterWith(t, 1, u.configure)
		defer c.close()
		l := c.leader()
		u.reach = func() error {
			u.upgrade() // step 3
			if s, _ := l.fsm.Settings(); s.EntryVersion == fsm.EntryVersion {
				t.Error("the version was raised after the new node passed the check")
			}
			u.upgraded.Store(false) // from step 4 on, a member has the old binary again
			return nil
		}
		assert.NoError(t, l.ChangeMember(t.Context(), lease.MemberChange{Action: lease.MemberAdd, ID: "old"}))
	})
}

// A backup records the longest TTL that was granted, so that a restored cluster knows how long to wait for old
// leases. That must be the full hour, not what remains of it after 5 s. The loop takes one backup before the
// upgrade, and one after it.
func TestNextVersionKeepsTheLongestTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var u upgrading
		c := openClusterWith(t, 1, u.configure)
		defer c.close()
		l := c.leader()
		l.mustDo(t, acquire("k", "o", time.Hour))
		time.Sleep(5 * time.Second)
		for _, version := range []uint64{fsm.EntryVersion - 1, fsm.EntryVersion} {
			var saved bytes.Buffer
			require.NoError(t, l.fsm.WriteBackup(&saved, fsm.BackupInfo{}))
			b, err := fsm.ReadBackup(&saved, func(lease.Record) error { return nil })
			if err != nil || b.Settings.EntryVersion != version || b.LongestTTL != time.Hour {
				t.Errorf("ReadBackup() at version %d = %+v, %v; want that version and LongestTTL 1h", version, b, err)
			}
			u.upgrade()
		}
	})
}
