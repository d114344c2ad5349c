package fsm_test

import (
	"errors"
	"io"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// The test changes the state file behind the state machine's back, so that its records no longer match the hash of
// the state. Every operation that reads all records must notice that, and stop the node.
func TestScanStopsNodeOnCorruption(t *testing.T) {
	faults := map[string]func(*machine) error{
		"lost record": func(m *machine) error { return m.Overwrite(fsm.Records, "k", nil) },
		"old record": func(m *machine) error {
			old, err := m.StoredValue("k")
			m.mustApply(renew("k", "x", 1, 2*time.Hour))
			return errors.Join(err, m.Overwrite(fsm.Records, "k", old))
		},
	}
	scans := map[string]func(*machine) error{
		"check":  func(m *machine) error { return m.CheckIntegrity(t.Context()) },
		"backup": func(m *machine) error { return m.WriteBackup(io.Discard, fsm.BackupInfo{}) },
		"snapshot": func(m *machine) error {
			var to sink
			err := m.persist(&to)
			if to.closed || !to.cancelled {
				m.t.Error("the snapshot was not cancelled")
			}
			return err
		},
	}
	for fault, corrupt := range faults {
		for name, scan := range scans {
			t.Run(fault+"/"+name, func(t *testing.T) {
				m := openMachine(t, fsm.Settings{})
				m.mustApply(acquire("k", "x", "", time.Hour))
				m.mustApply(acquire("other", "x", "", time.Hour))
				require.NoError(t, errors.Join(m.CheckIntegrity(t.Context()), corrupt(m)))
				err := scan(m)
				if _, ok := errors.AsType[*fsm.CorruptStateError](err); !ok {
					t.Fatalf("scan = %v, want a CorruptStateError", err)
				}
				checkStopped(t, m, nil)
			})
		}
	}
}

// Retiring a key deletes its record, so the history stores the key's last owner instead. One log entry that retires
// 9,000 keys with the longest owner name thus makes a history value of over 2 MB, which a snapshot must be able to
// hold.
func TestSnapshotRestoresLargeRetireEntry(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	var keys []string
	for range 9 {
		var grants []protocol.Mutation
		for range 1000 {
			keys = append(keys, strconv.Itoa(len(keys)))
			grants = append(grants, acquire(keys[len(keys)-1], strings.Repeat("o", lease.MaxOwnerBytes), "", time.Second))
		}
		m.do(grants...)
	}
	m.since = time.Minute
	retireAll(m, keys)
	if m.restored().lastDigest() != m.lastDigest() {
		t.Error("the restored state differs")
	}
}
