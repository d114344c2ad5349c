package fsm_test

import (
	"bytes"
	"compress/gzip"
	"io"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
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

// administered returns a machine with a fixed sequence of operations, from which the numbers in want follow.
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

// backupError returns the error from reading data as a backup.
func backupError(data []byte) error {
	_, err := fsm.ReadBackup(bytes.NewReader(data), func(lease.Record) error { return nil })
	return err
}

func wantCorruptBackup(t *testing.T, name string, data []byte) {
	t.Helper()
	assert.ErrorAs(t, backupError(data), new(*fsm.CorruptBackupError), name)
}

func gzipped(t *testing.T, content []byte) []byte {
	t.Helper()
	var packed bytes.Buffer
	w := gzip.NewWriter(&packed)
	_, err := w.Write(content)
	require.NoError(t, err)
	require.NoError(t, w.Close())
	return packed.Bytes()
}

func TestRepackedBackupIsNotCalledCorrupt(t *testing.T) {
	good := administered(t).backup()
	unpacked, err := gzip.NewReader(bytes.NewReader(good))
	require.NoError(t, err)
	content, err := io.ReadAll(unpacked)
	require.NoError(t, err)
	for step, data := range map[string][]byte{"decompress it once": gzipped(t, good), "compress it again": content} {
		require.ErrorContains(t, backupError(data), step)
		require.NotContains(t, backupError(data).Error(), "corrupt")
	}
	require.NoError(t, backupError(gzipped(t, content)))
	require.ErrorContains(t, backupError([]byte("\x28\xb5\x2f\xfd as from zstd")), "if you have compressed or encrypted")
}

func TestBackupCorruptionIsRejected(t *testing.T) {
	good := administered(t).backup()
	stride := testsize.Pick(1, 7) // bytes between corrupted offsets
	for n := 0; n < len(good); n += stride {
		wantCorruptBackup(t, "truncated", good[:n])
	}
	wantCorruptBackup(t, "trailing", append(bytes.Clone(good), 0))
	wantCorruptBackup(t, "twice", slices.Concat(good, good))
	wantCorruptBackup(t, "foreign", []byte("PK\x03\x04 this is something else"))
	wantCorruptBackup(t, "a snapshot", gzipped(t, populated(t).snapshot()))
	wantCorruptBackup(t, "never opened", newMachine(t).backup())
	checkFlipsInContent(t, good, stride)
	checkFlipsInCompressedData(t, good, stride)
}

// checkFlipsInContent corrupts the content and compresses it again, so that gzip's own checksum does not notice.
func checkFlipsInContent(t *testing.T, good []byte, stride int) {
	unpack, err := gzip.NewReader(bytes.NewReader(good))
	require.NoError(t, err)
	content, err := io.ReadAll(unpack)
	require.NoError(t, err)

	const versionOffset = len("LEASEBAK")
	for i := 0; i < len(content); i += stride {
		if i != versionOffset {
			flipped := bytes.Clone(content)
			flipped[i] ^= 4
			wantCorruptBackup(t, "a flipped bit", gzipped(t, flipped))
		}
	}

	// A newer version is reported as such, not as corruption.
	content[versionOffset]++
	var unknown *fsm.UnknownSnapshotError
	require.ErrorAs(t, backupError(gzipped(t, content)), &unknown)
	assert.EqualValues(t, 4, unknown.Version)
}

// checkFlipsInCompressedData checks that each flipped bit is either detected or harmless, as in the gzip header.
func checkFlipsInCompressedData(t *testing.T, good []byte, stride int) {
	want, wantRecords := readBackup(t, good)
	for i := 0; i < len(good); i += stride {
		flipped := bytes.Clone(good)
		flipped[i] ^= 1
		if backupError(flipped) == nil {
			got, records := readBackup(t, flipped)
			assert.Equal(t, want, got, "undetected flip in byte %d", i)
			assert.Equal(t, wantRecords, records, "undetected flip in byte %d", i)
		}
	}
}

// A restored cluster waits for the backup's LongestTTL before it grants anything, so that the old leases have expired.
// That is the longest TTL ever granted. If the setting max-ttl-ms is lower, it is that limit instead, unless a lease
// with a longer TTL is still held.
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
