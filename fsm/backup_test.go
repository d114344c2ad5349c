package fsm_test

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

var testInfo = fsm.BackupInfo{ClusterID: "c1", Node: "n1", Created: startTime}

func (m *machine) backup() []byte {
	m.t.Helper()
	var to bytes.Buffer
	require.NoError(m.t, m.WriteBackup(&to, testInfo))
	return to.Bytes()
}

// readBackup returns a backup and its records.
func readBackup(t testing.TB, data []byte) (fsm.Backup, []lease.Record) {
	t.Helper()
	var records []lease.Record
	b, err := fsm.ReadBackup(bytes.NewReader(data), func(r lease.Record) error {
		records = append(records, r)
		return nil
	})
	require.NoError(t, err)
	return b, records
}

func TestBackupContainsFullState(t *testing.T) {
	m := administered(t)
	b, records := readBackup(t, m.backup())
	now, _ := m.Clock()
	settings, _ := m.Settings()
	want := fsm.Backup{
		BackupInfo: testInfo, Digest: m.lastDigest(), Now: now, Keys: 3, Held: 2, HighestEpoch: 4,
		BaseEpoch: 1, LongestTTL: 2 * time.Hour, Settings: settings,
	}
	if !reflect.DeepEqual(b, want) {
		t.Errorf("ReadBackup() = %+v, want %+v", b, want)
	}
	view, err := m.List(listAll)
	if err != nil || !reflect.DeepEqual(records, view.Records) {
		t.Errorf("backup records = %v, want %v (List error: %v)", records, view.Records, err)
	}
}

func TestBackupCorruptionIsRejected(t *testing.T) {
	good := administered(t).backup()
	read := func(data []byte) error {
		_, err := fsm.ReadBackup(bytes.NewReader(data), func(lease.Record) error { return nil })
		return err
	}
	reject := func(name string, data []byte) {
		t.Helper()
		if _, ok := errors.AsType[*fsm.CorruptBackupError](read(data)); !ok {
			t.Errorf("ReadBackup(%s) = %v, want a CorruptBackupError", name, read(data))
		}
	}
	stride := testsize.Pick(1, 7) // bytes between corrupted offsets
	for n := 0; n < len(good); n += stride {
		reject("truncated", good[:n])
	}
	reject("trailing", append(bytes.Clone(good), 0))
	reject("twice", slices.Concat(good, good))
	reject("foreign", []byte("PK\x03\x04 this is something else"))
	// Corrupt the content and compress it again, so that gzip's own checksum does not notice.
	unpack, err := gzip.NewReader(bytes.NewReader(good))
	require.NoError(t, err)
	content, err := io.ReadAll(unpack)
	require.NoError(t, err)
	pack := func(content []byte) []byte {
		var packed bytes.Buffer
		w := gzip.NewWriter(&packed)
		if _, err := w.Write(content); err != nil || w.Close() != nil {
			t.Fatal(err)
		}
		return packed.Bytes()
	}
	for i := 0; i < len(content); i += stride {
		content[i] ^= 4
		if i != len("LEASEBAK") { // the version
			reject("a flipped bit", pack(content))
		}
		content[i] ^= 4
	}
	content[len("LEASEBAK")]++
	if unknown, ok := errors.AsType[*fsm.UnknownSnapshotError](read(pack(content))); !ok || unknown.Version != 4 {
		t.Errorf("ReadBackup(newer version) = %v, want an UnknownSnapshotError for version 4", unknown)
	}
	reject("a snapshot", pack(populated(t).snapshot()))
	reject("never opened", newMachine(t).backup())
	// A bit flip in the compressed data is either detected or harmless, as in the gzip header.
	want, wantRecords := readBackup(t, good)
	for i := 0; i < len(good); i += stride {
		good[i] ^= 1
		if read(good) == nil {
			if got, records := readBackup(t, good); !reflect.DeepEqual(got, want) || !reflect.DeepEqual(records, wantRecords) {
				t.Errorf("flip in byte %d changed the content undetected", i)
			}
		}
		good[i] ^= 1
	}
}

func TestLongestTTLFollowsTheLimitAndHeldLeases(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	checkLongestTTL := func(when string, want time.Duration) {
		t.Helper()
		if b, _ := readBackup(t, m.backup()); b.LongestTTL != want {
			t.Errorf("%s: LongestTTL = %v, want %v", when, b.LongestTTL, want)
		}
	}
	m.mustApply(acquire("held", "o", "", time.Hour))
	m.mustApply(acquire("released", "o", "", 10*time.Hour))
	m.since = 50 * time.Minute
	m.mustApply(release("released", "o", 1))
	checkLongestTTL("the released lease could be granted again", 10*time.Hour)
	m.log(fsm.EncodeChanges(map[string]uint64{"max-ttl-ms": 60_000}))
	checkLongestTTL("the held lease could be renewed", time.Hour)
	m.mustApply(release("held", "o", 1))
	checkLongestTTL("no lease exceeds the limit", time.Minute)
}
