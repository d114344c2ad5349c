package fsm_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// Verify reads a machine's whole state, checks its invariants, and returns statistics. It must accept every state that
// the machine can reach, and reject corrupt ones.
//
// In the machine that populated returns, x holds "j" at epoch 1 and "k" at epoch 3. Epoch 1 of "k" was forgotten, which
// set its "floor" (ForgottenAtEpoch). Setting m.since advances the clock, and m.restored() copies m through a snapshot.

func TestVerifyCounts(t *testing.T) {
	m := newMachine(t)
	if stats, err := m.Verify(); err != nil || stats.Keys != 0 {
		t.Errorf("Verify() of an empty state = %+v, %v; want 0 keys", stats, err)
	}
	m = populated(t)
	for _, state := range []*machine{m, m.restored()} {
		stats, err := state.Verify()
		require.NoError(t, err)
		now, _ := m.Clock()
		want := fsm.Stats{Digest: m.lastDigest(), Now: now, Keys: 2, Held: 2, HighestEpoch: 3}
		if stats != want {
			t.Errorf("Verify() = %+v, want %+v", stats, want)
		}
	}

	// Both leases expire, and only "k" is acquired again.
	m.since = 48 * time.Hour
	m.mustApply(acquire("k", "z", "", time.Minute))
	if stats, err := m.Verify(); err != nil || stats.Held != 1 || stats.HighestEpoch != 4 {
		t.Errorf("Verify() = %+v, %v; want 1 held key and highest epoch 4", stats, err)
	}
}

func TestVerifyAcceptsReachableStates(t *testing.T) {
	for seed := range uint64(20) {
		r := rand.New(rand.NewPCG(seed, 1))
		m := openMachine(t, fsm.Settings{MaxKeys: 4, HistoryGrants: 2, HistoryRenewals: 2, HistoryOperations: 9})
		for range 300 {
			m.since += time.Duration(r.Int64N(int64(time.Second)))
			key := fmt.Sprintf("k%d", r.IntN(5))
			owner := fmt.Sprintf("o%d", r.IntN(2))
			epoch := max(1, m.get(key).Record.Epoch)
			ttl := lease.MinTTL + time.Duration(r.IntN(3000))*time.Millisecond
			delayed := release(key, owner, epoch)
			delayed.Keep = ttl / 2
			choices := []protocol.Mutation{
				delayed,
				acquire(key, owner, "", ttl),
				renew(key, owner, epoch, ttl),
				release(key, owner, epoch),
				forget(key, owner, epoch),
			}
			m.do(choices[r.IntN(len(choices))])
		}
		if stats, err := m.Verify(); err != nil || stats.Keys == 0 || stats.Digest != m.lastDigest() {
			t.Fatalf("seed %d: Verify() = %+v, %v; want the latest digest", seed, stats, err)
		}
	}
}

// A session extends a lease for longer than the maximum TTL, without any renewal in the lease's own history. When the
// lease is detached, its record gets that late expiry, which Verify must not take for corruption.
func TestVerifyAcceptsLeaseDetachedLongAfterItsRenewal(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	id := m.fillSession(1, func(int) string { return "k" })
	for m.since <= lease.MaxTTL {
		m.since += 59 * time.Second
		m.mustApplySession(renewSession(id, "x", 0))
	}
	m.mustApply(protocol.Mutation{Op: protocol.OpDetach, Key: "k", Owner: "x", Session: id})
	_, err := m.Verify()
	require.NoError(t, err)
}

// Each case corrupts the stored record of "k" or the history, and expects a part of Verify's error.
func TestVerifyDetectsCorruption(t *testing.T) {
	for _, c := range []struct {
		name  string
		alter func(*lease.Record)
		want  string
	}{
		{"another owner", func(r *lease.Record) { r.Owner = "thief" }, "do not match the digest"},
		{"no owner", func(r *lease.Record) { r.Owner = "" }, "owner"},
		{"epoch 0", func(r *lease.Record) { r.Epoch = 0 }, "corrupt"},
		{"floor above epoch", func(r *lease.Record) { r.ForgottenAtEpoch = 9 }, "forgotten floor"},
		{"decreased floor", func(r *lease.Record) { r.ForgottenAtEpoch = 0 }, "epoch 1 was forgotten"},
		{"expiry too late", func(r *lease.Record) { r.LeaseUntil = r.LeaseUntil.Add(240 * time.Hour) }, "after the latest recorded expiry"},
		{"expiry before grant", func(r *lease.Record) { r.LeaseUntil = 1 }, "granted at"},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := populated(t)
			value, err := m.StoredValue("k")
			require.NoError(t, err)
			value, err = fsm.AlterRecord("k", value, c.alter)
			require.NoError(t, err)
			checkVerifyFails(t, m, fsm.Records, "k", value, c.want)
		})
	}
	t.Run("missing record", func(t *testing.T) { checkVerifyFails(t, populated(t), fsm.Records, "k", nil, "no record") })
	t.Run("bytes", func(t *testing.T) { checkVerifyFails(t, populated(t), fsm.Records, "k", []byte{9}, "corrupt") })
	t.Run("extra operation", func(t *testing.T) {
		// The bucket Lifecycle lists the operations in the history. Add one that the stored count does not include.
		const lastKey = "\xff\xff\xff\xff\xff\xff\xff\xff"
		checkVerifyFails(t, populated(t), fsm.Lifecycle, lastKey, []byte{1, 0, 1, 'k'}, "the count is")
	})
	t.Run("expiry before release", func(t *testing.T) {
		m := populated(t)
		m.mustApply(release("k", "x", 3))
		value, err := m.StoredValue("k")
		require.NoError(t, err)
		value, err = fsm.AlterRecord("k", value, func(r *lease.Record) { r.LeaseUntil-- })
		require.NoError(t, err)
		checkVerifyFails(t, m, fsm.Records, "k", value, "release was at")
	})
}

// checkVerifyFails overwrites a value in m's state file, and checks that Verify reports it.
func checkVerifyFails(t *testing.T, m *machine, bucket int, key string, value []byte, want string) {
	t.Helper()
	require.NoError(t, m.Overwrite(bucket, key, value))
	_, err := m.Verify()
	var corrupt *fsm.CorruptStateError
	var invariant *fsm.InvariantError
	if !errors.As(err, &corrupt) && !errors.As(err, &invariant) {
		t.Fatalf("Verify() = %v, want a CorruptStateError or InvariantError", err)
	}
	if !strings.Contains(err.Error(), want) {
		t.Errorf("Verify() = %v, want an error containing %q", err, want)
	}
}
