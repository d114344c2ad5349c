package raftnet_test

// TestNextEntryVersion runs these tests in a build where evict and retire-after-ms need
// fsm.EntryVersion.

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// upgrading is a directory in which n2 holds back the next version until upgraded is set, and a
// node with the old binary is waiting to join.
type upgrading struct {
	joining
	upgraded atomic.Bool
}

func (u *upgrading) EntryVersion() uint64 {
	if u.upgraded.Load() {
		return fsm.EntryVersion
	}
	return fsm.EntryVersion - 1
}

func (*upgrading) Outdated(uint64) []string { return []string{"n2"} }

func (*upgrading) Pending() []peer.PendingNode {
	return []peer.PendingNode{{ID: "old", Incarnation: "old", PeerAddr: "old", EntryVersion: fsm.EntryVersion - 1}}
}

func (u *upgrading) configure(cfg *raftnet.Config) {
	cfg.Members = u
	cfg.Tuning.VersionDelay = time.Second
}

// upgrade gives the leader enough time to raise the version.
func (u *upgrading) upgrade() {
	u.upgraded.Store(true)
	time.Sleep(5 * time.Second)
}

// useNextVersion attempts everything that needs the next version.
func useNextVersion(m *member) map[string]error {
	ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
	defer cancel()
	settings := fsm.DefaultSettings()
	settings.EntryVersion = fsm.EntryVersion
	errs := map[string]error{}
	_, errs["restore"] = m.Restore(ctx, fsm.EncodeRestoreStep(fsm.RestoreStep{ID: "r", Begin: &fsm.RestoreBegin{BaseEpoch: 1, Settings: settings}}))
	_, errs["setting"] = m.ChangeSettings(ctx, map[string]uint64{"retire-after-ms": 0})
	_, errs["evict"] = m.Propose(ctx, []lease.Mutation{{Op: lease.OpEvict, Key: "k", Epoch: 1, Mode: lease.EvictNow}})
	return errs
}

func TestNextVersionWaitsForAllMembers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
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
		c.isolate(l) // the next opening entry must not lower the version
		defer c.heal()
		for operation, err := range useNextVersion(c.leader(l)) {
			if err != nil {
				t.Errorf("%s after the upgrade = %v, want nil", operation, err)
			}
		}
	})
}

func TestNextVersionIsUnavailableUntilSettingsAreLoaded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var resume func()
		c := openClusterWith(t, 1, func(cfg *raftnet.Config) {
			log := cfg.Stores.Logs.(*slowLog)
			cfg.Stores.Stable, resume = log.StableStore, log.hang() // votes do not hang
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

func TestNextVersionIsNotRaisedWhileANodeIsAdded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var u upgrading
		c := openClusterWith(t, 1, u.configure)
		defer c.close()
		l := c.leader()
		u.reach = func() error {
			u.upgrade()
			if s, _ := l.fsm.Settings(); s.EntryVersion == fsm.EntryVersion {
				t.Error("the version was raised after the new node passed the check")
			}
			u.upgraded.Store(false)
			return nil
		}
		assert.NoError(t, l.ChangeMember(t.Context(), lease.MemberChange{Action: lease.MemberAdd, ID: "old"}))
	})
}

// The default hold-off of a restore is the longest ttl, not what remained of it.
func TestNextVersionKeepsTheLongestTTL(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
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
