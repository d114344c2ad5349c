package storage_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// A disk counts as full when its free space, which these tests fake with cfg.Free, is below the "reserve". The
// "ballast" is a file that is deleted to make room in an emergency.
//
// entries(first, last, term) makes log entries, and takeSnapshot(s, index, term, size) stores a snapshot. crashCopy
// copies a directory as a process crash would leave it.

const (
	kib = 1 << 10
	mib = 1 << 20

	reserve = 64 * mib // the default of Config.Reserve
	plenty  = 1 << 40  // free bytes
	// untilNextCheck is a little longer than the interval at which the free space is measured.
	untilNextCheck = 250 * time.Millisecond
)

// Below the reserve, new entries and snapshots are rejected, and so is deleting a suffix, which new entries
// would follow. Votes and deleting a prefix still work.
func TestFullDiskRejectsOnlyGrowth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var free atomic.Uint64
		free.Store(plenty)
		dir := t.TempDir()
		cfg := config(t, dir)
		cfg.Free = func(string) (uint64, error) { return free.Load(), nil }
		s := open(t, cfg)
		require.NoError(t, s.Logs.StoreLogs(entries(1, 9, 1)))
		_, err := takeSnapshot(s, 5, 1, 8)
		require.NoError(t, err)
		free.Store(reserve - 1)
		time.Sleep(untilNextCheck)
		for operation, err := range map[string]error{
			"StoreLogs": s.Logs.StoreLogs(entries(10, 12, 1)),
			"Append": s.Logs.Append(entries(10, 12, 1), func() {
				t.Error("Append accepted entries on a full disk")
			}),
			"cutting": s.Logs.DeleteRange(9, 9),
			"Create": func() error {
				_, err := takeSnapshot(s, 9, 1, 8)
				return err
			}(),
		} {
			var full *storage.FullError
			require.ErrorAs(t, err, &full, operation)
			assert.EqualValues(t, reserve-1, full.Free, operation)
			assert.EqualValues(t, reserve+reserve/4, full.Reserve, operation) // what it takes to resume
		}
		assert.True(t, s.Full())
		assert.NoError(t, s.Err())
		assert.Equal(t, 1.0, gaugeValue(t, cfg, "leasenode_disk_full"))
		if free := gaugeValue(t, cfg, "leasenode_disk_free_bytes"); free != reserve-1 {
			t.Errorf("leasenode_disk_free_bytes = %v, want one below the reserve", free)
		}
		require.NoError(t, castVote(s, 3, "n2"))
		require.NoError(t, s.Logs.DeleteRange(1, 5))
		checkLog(t, s.Logs, entries(6, 9, 1))

		free.Store(reserve + 1) // hysteresis: resuming needs more than the reserve
		time.Sleep(untilNextCheck)
		if !s.Full() {
			t.Error("Full() = false just above the reserve, want true")
		}
		free.Store(2 * reserve)
		time.Sleep(untilNextCheck)
		var lastWhenAccepted uint64
		require.NoError(t, s.Logs.Append(entries(10, 12, 1), func() { lastWhenAccepted, _ = s.Logs.LastIndex() }))
		require.EqualValues(t, 9, lastWhenAccepted, "Append must accept entries before it writes them")
		if s.Full() {
			t.Error("Full() = true at twice the reserve, want false")
		}
		checkLog(t, open(t, config(t, crashCopy(t, dir))).Logs, entries(6, 12, 1))
		closeStores(t, s)
	})
}

// raft deletes conflicting entries, and the disk fills up before it stores their replacements. That one write must
// succeed, or raft would continue as if the deleted entries still existed.
func TestFullDiskAcceptsReplacementEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var free atomic.Uint64
		free.Store(defaultFreeBytes)
		cfg := config(t, t.TempDir())
		cfg.Free = func(string) (uint64, error) { return free.Load(), nil }
		s := open(t, cfg)
		require.NoError(t, s.Logs.StoreLogs(entries(1, 9, 1)))
		require.NoError(t, s.Logs.DeleteRange(8, 9))
		free.Store(0)
		time.Sleep(time.Second)
		require.NoError(t, s.Logs.StoreLogs(entries(8, 9, 2)))
		if _, ok := errors.AsType[*storage.FullError](s.Logs.StoreLog(entry(10, 2))); !ok {
			t.Error("StoreLog after the replacements did not return a FullError")
		}
		closeStores(t, s)
	})
}

// raft adopts a leader's configuration even if the write fails, so that write may use the reserve. No other may: a
// follower can reject a configuration, and a leader appends one on its own.
func TestFullDiskAcceptsOnlyALeadersConfiguration(t *testing.T) {
	for name, tc := range map[string]struct {
		leads    bool
		types    []raft.LogType
		accepted bool
	}{
		"leader's configuration":   {leads: true, types: []raft.LogType{raft.LogConfiguration}, accepted: true},
		"follower's configuration": {types: []raft.LogType{raft.LogConfiguration}},
		"leader's command":         {leads: true, types: []raft.LogType{raft.LogCommand}},
		"configuration in a batch": {leads: true, types: []raft.LogType{raft.LogConfiguration, raft.LogCommand}},
	} {
		synctest.Test(t, func(t *testing.T) {
			var free atomic.Uint64
			free.Store(defaultFreeBytes)
			cfg := config(t, t.TempDir())
			cfg.Free = func(string) (uint64, error) { return free.Load(), nil }
			cfg.IsLeader = func() bool { return tc.leads }
			s := open(t, cfg)
			free.Store(0)
			time.Sleep(time.Second)

			logs := entries(1, uint64(len(tc.types)), 1)
			for i, log := range logs {
				log.Type = tc.types[i]
			}
			err := s.Logs.StoreLogs(logs)
			if tc.accepted {
				assert.NoError(t, err, name)
			} else {
				assert.ErrorAs(t, err, new(*storage.FullError), name)
			}
			closeStores(t, s)
		})
	}
}

// No time passes on the fake clock, so no periodic check of the disk runs. The stores must count the written bytes
// themselves, and stop near 3 MiB: the 4 MiB of the disk, less the reserve.
func TestReserveHoldsDuringWriteBurst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var written atomic.Uint64
		cfg := config(t, t.TempDir())
		cfg.Reserve = 1 * mib
		cfg.Free = func(string) (uint64, error) { return 4*mib - min(4*mib, written.Load()), nil }
		s := open(t, cfg)
		var err error
		for i := uint64(1); err == nil; i++ {
			big := entry(i, 1)
			big.Data = make([]byte, 100*kib)
			err = s.Logs.StoreLog(big)
			if err == nil {
				written.Add(100 * kib)
			}
		}
		assert.ErrorAs(t, err, new(*storage.FullError))
		assert.GreaterOrEqual(t, written.Load(), uint64(2*mib))
		assert.LessOrEqual(t, written.Load(), uint64(3*mib+200*kib), "the space above the reserve, plus two entries")
		closeStores(t, s)
	})
}

// The reserve is at least twice the largest batch.
func TestReserveGrowsWithBatchSize(t *testing.T) {
	cfg := config(t, t.TempDir())
	cfg.Reserve = 1 * mib
	cfg.Free = func(string) (uint64, error) { return 5 * mib, nil }
	s := open(t, cfg)
	big := entry(1, 1)
	big.Data = make([]byte, 3*mib)
	full, ok := errors.AsType[*storage.FullError](s.Logs.StoreLogs([]*raft.Log{big}))
	if !ok || full.Reserve < 6*mib {
		t.Errorf("StoreLogs() = %v, want a FullError with a reserve of at least 6 MiB", full)
	}
}

// The ballast file of 4 MiB is deleted when less than 2 MiB are free. It returns only well above the reserve.
func TestBallastIsDeletedAndRecreated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var free atomic.Uint64
		free.Store(plenty)
		cfg := config(t, t.TempDir())
		cfg.Free = func(string) (uint64, error) { return free.Load(), nil }
		s := open(t, cfg)
		checkBallast := func(want bool) {
			t.Helper()
			time.Sleep(time.Second)
			info, err := os.Stat(filepath.Join(cfg.Dir, storage.BallastFile))
			if (err == nil) != want || (want && info.Size() != 4*mib) {
				t.Errorf("Stat(ballast) = %v, %v; want exists: %t", info, err, want)
			}
		}
		checkBallast(true)
		free.Store(10 * mib) // below the reserve, but not exhausted
		checkBallast(true)
		free.Store(1 * mib)
		checkBallast(false)
		free.Store(5 * mib)
		checkBallast(false)
		free.Store(plenty)
		checkBallast(true)
		closeStores(t, s)
	})
}

// The disk has no space while the ballast exists, and then as much as free says. In turn: deleting the ballast is
// enough, the disk stays full, and space appears after 10 s.
func TestWaitForSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var free atomic.Uint64
		cfg := config(t, t.TempDir())
		path := filepath.Join(cfg.Dir, storage.BallastFile)
		require.NoError(t, os.WriteFile(path, make([]byte, 4*mib), 0o600))
		cfg.Free = func(string) (uint64, error) {
			if _, err := os.Stat(path); err != nil {
				return free.Load(), nil
			}
			return 0, nil
		}
		free.Store(4 * mib)
		began := time.Now()
		require.NoError(t, storage.WaitForSpace(t.Context(), cfg))
		if _, err := os.Stat(path); err == nil || time.Since(began) > 0 {
			t.Errorf("Stat(ballast) = %v after %v, want it deleted immediately", err, time.Since(began))
		}
		free.Store(0)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := storage.WaitForSpace(ctx, cfg); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("WaitForSpace() on a full disk = %v, want DeadlineExceeded", err)
		}
		began = time.Now()
		time.AfterFunc(10*time.Second, func() { free.Store(1 << 30) })
		require.NoError(t, storage.WaitForSpace(t.Context(), cfg))
		if waited := time.Since(began); waited < 10*time.Second || waited > 12*time.Second {
			t.Errorf("WaitForSpace took %v, want 10s to 12s", waited)
		}
	})
}

func TestWaitForSpaceWarnsOnceAfterDeletingTheBallast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logged strings.Builder
		cfg := config(t, t.TempDir())
		cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: &logged})
		cfg.Free = func(string) (uint64, error) { return 0, nil }
		require.NoError(t, os.WriteFile(filepath.Join(cfg.Dir, storage.BallastFile), nil, 0o600))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		require.ErrorIs(t, storage.WaitForSpace(ctx, cfg), context.DeadlineExceeded)
		require.Equal(t, 1, strings.Count(logged.String(), "waiting for free space"), logged.String())
	})
}

func TestFreeSpaceErrorDoesNotRejectWrites(t *testing.T) {
	cfg := config(t, t.TempDir())
	cfg.Free = func(string) (uint64, error) { return 0, errInjected }
	s := open(t, cfg)
	require.NoError(t, s.Logs.StoreLogs(entries(1, 9, 1)))
	if s.Full() {
		t.Error("Full() = true, want false")
	}
	if err := storage.WaitForSpace(t.Context(), cfg); !errors.Is(err, errInjected) {
		t.Errorf("WaitForSpace() = %v, want the injected error", err)
	}
}
