package fsm_test

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"reflect"
	"runtime"
	"slices"
	"testing"
	"testing/iotest"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// A machine (harness_test.go) is an FSM that the test feeds. populated returns one with the keys "j" and "k" and some
// history, and administered adds evictions and a retired key. m.snapshot() returns the bytes of a snapshot, and
// m.restore loads them. A digest is a hash of the whole state.

// A snapshot is a header, frames and a checksum. A frame is a kind, a length and a payload. See snapshot.go.
const (
	versionAt   = 8 // after the magic string
	headerBytes = versionAt + 1

	frameRecord   = 3
	frameRenewals = 5
	frameEnd      = 6
	frameUnknown  = 7
)

func TestSnapshotEncodingIsStable(t *testing.T) {
	golden(t, "snapshot", populated(t).snapshot())
	golden(t, "snapshot-administered", administered(t).snapshot())
}

func TestSnapshotGoldenFileRestores(t *testing.T) {
	data, err := os.ReadFile("testdata/snapshot")
	require.NoError(t, err)
	m := newMachine(t)
	want := populated(t)
	require.NoError(t, m.restore(data))
	if m.lastDigest() != want.lastDigest() || m.Keys() != 2 || m.AppliedIndex() != want.AppliedIndex() {
		t.Errorf("restored state (index %d, %d keys) differs from the original", m.AppliedIndex(), m.Keys())
	}
	now, end := m.Clock()
	if wantNow, wantEnd := want.Clock(); now != wantNow || end != wantEnd {
		t.Errorf("Clock() = %d, %d; want %d, %d", now, end, wantNow, wantEnd)
	}
	if !reflect.DeepEqual(m.history("", 3), want.history("", 1000)) {
		t.Error("the histories differ")
	}
}

// fixChecksum returns a copy of a modified snapshot with a valid checksum.
func fixChecksum(data []byte) []byte {
	sum := checksum(data[:len(data)-checksumBytes])
	return append(bytes.Clone(data[:len(data)-checksumBytes]), sum...)
}

func TestSnapshotCorruptionLeavesStateIntact(t *testing.T) {
	good := populated(t).snapshot()
	m := openMachine(t, fsm.Settings{})
	m.mustApply(acquire("mine", "x", "", time.Second))
	before := m.snapshot()
	reject := func(name string, data []byte) {
		t.Helper()
		err := m.restore(data)
		var corrupt *fsm.CorruptSnapshotError
		var unknown *fsm.UnknownSnapshotError
		if !errors.As(err, &corrupt) && !errors.As(err, &unknown) {
			t.Errorf("Restore(%s) = %v, want a CorruptSnapshotError or UnknownSnapshotError", name, err)
		}
		if corrupt != nil && (corrupt.Offset < 0 || corrupt.Offset > int64(len(data))) {
			t.Errorf("Restore(%s) reported offset %d, outside the snapshot", name, corrupt.Offset)
		}
	}
	// Cut within the header, at its end, among the frames, and within the checksum.
	for _, n := range []int{0, 5, 8, 9, 40, len(good) / 2, len(good) - 33, len(good) - 32, len(good) - 1} {
		reject(fmt.Sprintf("cut at %d", n), good[:n])
	}
	reject("trailing", append(bytes.Clone(good), 0))
	reject("low version", fixChecksum(bytes.Replace(good, []byte("LEASENOD\x03"), []byte("LEASENOD\x02"), 1)))
	reject("twice", append(bytes.Clone(good), good...))
	if !bytes.Equal(m.snapshot(), before) {
		t.Error("failed Restore changed the state")
	}
	if len(m.failures) != 0 {
		t.Errorf("OnFailure received %v, want no calls", m.failures)
	}
	m.mustApply(acquire("another", "x", "", time.Second))
}

func TestSnapshotDetectsEveryBitFlip(t *testing.T) {
	good := administered(t).snapshot()
	require.NoError(t, fsm.CheckSnapshot(bytes.NewReader(good)))
	for i := range good {
		for bit := range 8 {
			data := bytes.Clone(good)
			data[i] ^= 1 << bit
			if err := fsm.CheckSnapshot(bytes.NewReader(data)); err == nil {
				t.Errorf("flip of bit %d in byte %d was not detected", bit, i)
			}
		}
	}
}

// The test flips bits and recomputes the checksum, as a buggy writer would.
func TestSnapshotRecordsAreCheckedAgainstDigest(t *testing.T) {
	good := populated(t).snapshot()
	at, records := headerBytes, 0
	for _, frame := range frames(t, good) {
		if frame[0] == frameRecord {
			records++
			for i := range frame {
				for bit := range 8 {
					data := bytes.Clone(good)
					data[at+i] ^= 1 << bit
					if err := fsm.CheckSnapshot(bytes.NewReader(fixChecksum(data))); err == nil {
						t.Errorf("flip of bit %d in byte %d was not detected", bit, at+i)
					}
				}
			}
		}
		at += len(frame)
	}
	if records != 2 {
		t.Errorf("snapshot has %d records, want 2", records)
	}
}

// An upgraded node must write what the older members can read, until the cluster has raised its entry version.
func TestSnapshotAndBackupFollowTheEntryVersion(t *testing.T) {
	const next = fsm.EntryVersion + 1
	upgraded := newMachineWith(t, fsm.Config{EntryVersion: next})
	older := newMachine(t)
	require.NoError(t, older.restore(upgraded.snapshot()), "before the opening entry")
	upgraded.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime}))
	upgraded.mustApply(acquire("k", "x", "", time.Second))
	require.NoError(t, older.restore(upgraded.snapshot()))
	require.NoError(t, backupError(upgraded.backup()))

	upgraded.log(fsm.EncodeChanges(fsm.RaiseEntryVersion(next)))
	raised := upgraded.snapshot()
	tooNew := &fsm.UnknownSnapshotError{Version: next}
	require.EqualError(t, backupError(upgraded.backup()), tooNew.Error())
	require.NoError(t, fsm.VerifySnapshot(bytes.NewReader(raised)), "an older node must get as far as Restore")
	require.ErrorContains(t, older.restore(raised), tooNew.Error())
	require.Equal(t, []error{tooNew}, older.failures)
	require.NoError(t, upgraded.restore(raised))
}

// Each case stores a record with Plant, which checks nothing. Writing a snapshot must then detect the records that are
// impossible. grantedAt is the log index of the record's grant. The state is at index 3, so index 9 is in its future.
func TestSnapshotRejectsInvalidRecords(t *testing.T) {
	// The state knows the latest expiry that it has ever granted. Here that is the expiry of "j".
	latestExpiry := instant(0).Add(lease.MinTTL)
	tooLate := instant(1).Add(lease.MinTTL)
	for name, plant := range map[string]struct {
		record    lease.Record
		grantedAt uint64
	}{
		"valid": {
			record:    lease.Record{Key: "k", Owner: "x", Epoch: 7, LeaseUntil: latestExpiry},
			grantedAt: 1,
		},
		"after the latest expiry": {
			record:    lease.Record{Key: "k", Owner: "x", Epoch: 7, LeaseUntil: tooLate},
			grantedAt: 1,
		},
		"granted after the state": {
			record:    lease.Record{Key: "k", Owner: "x", Epoch: 7, LeaseUntil: latestExpiry},
			grantedAt: 9,
		},
		"invalid owner": {
			record:    lease.Record{Key: "k", Owner: " ", Epoch: 7, LeaseUntil: latestExpiry},
			grantedAt: 1,
		},
		"invalid key": {
			record:    lease.Record{Key: "k\n", Owner: "x", Epoch: 7, LeaseUntil: latestExpiry},
			grantedAt: 1,
		},
	} {
		m := openMachine(t, fsm.Settings{})
		m.mustApply(acquire("j", "x", "", lease.MinTTL))
		m.mustApply(release("j", "x", 1))
		require.NoError(t, m.Plant(plant.record, plant.grantedAt))
		var corrupt *fsm.CorruptStateError
		wantCorrupt := name != "valid"
		if err := m.persist(&sink{}); errors.As(err, &corrupt) != wantCorrupt {
			t.Errorf("Persist(%s) = %v, want a CorruptStateError only for an invalid record", name, err)
		}
	}
}

func TestSnapshotRestoresDigest(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	for m.index < 64 {
		m.do()
	}
	want := m.lastDigest()
	other := m.restored()
	other.do()
	if got := other.Digests(); len(got) != 2 || got[0] != want {
		t.Errorf("Digests() = %v, want 2 starting with %v", got, want)
	}
}

func TestSnapshotReadErrorFailsRestore(t *testing.T) {
	broken := errors.New("broken")
	data := populated(t).snapshot()
	m := newMachine(t)
	err := m.Restore(io.NopCloser(io.MultiReader(bytes.NewReader(data[:len(data)/2]), iotest.ErrReader(broken))))
	if !errors.Is(err, broken) {
		t.Errorf("Restore() = %v, want the read error", err)
	}
	if err := m.restore(data); err != nil {
		t.Errorf("second Restore() = %v, want nil", err)
	}
}

// failingSink fails after some bytes.
type failingSink struct {
	sink
	left int
}

var errSink = errors.New("no space left")

func (s *failingSink) Write(b []byte) (int, error) {
	s.left -= len(b)
	if s.left < 0 {
		return 0, errSink
	}
	return s.sink.Write(b)
}

func TestSnapshotWriteErrorCancelsSink(t *testing.T) {
	m := populated(t)
	s, err := m.Snapshot()
	require.NoError(t, err)
	defer s.Release()
	to := &failingSink{left: 10}
	if err := s.Persist(to); !errors.Is(err, errSink) || !to.cancelled || to.closed {
		t.Errorf("Persist() = %v, canceled %v, closed %v; want the write error and a canceled sink",
			err, to.cancelled, to.closed)
	}
}

// raft may apply many entries between Snapshot and Persist, here 490. That has two risks:
//
//   - With the tiny limits here, those entries make bbolt remap the state file. That would block if Snapshot had left a
//     transaction open.
//   - The snapshot contains 490 entries more than raft knows of. The restored machine must skip them when raft replays
//     them.
func TestApplyDoesNotWaitForAPendingSnapshot(t *testing.T) {
	limits := fsm.DefaultLimits()
	limits.MmapBytes = 1
	limits.BufferRecords = 1
	m := newMachineWith(t, fsm.Config{Limits: limits})
	m.log(fsm.EncodeOpening(fsm.Opening{Wall: startTime, Settings: fsm.Settings{HistoryOperations: 100}}))
	s, err := m.Snapshot()
	require.NoError(t, err)
	var later []*raft.Log
	for i := range 500 {
		later = append(later, m.entry(batch(m.stamp(), acquire(fmt.Sprintf("%0200d", i), "x", "", time.Second))))
	}
	m.ApplyBatch(later[:490])
	var to sink
	other := newMachine(t)
	require.NoError(t, errors.Join(s.Persist(&to), other.restore(to.Bytes())))
	m.ApplyBatch(later[490:])
	for entries := range slices.Chunk(later, 100) { // raft replays all entries since the call of Snapshot
		if responses := other.ApplyBatch(entries); len(responses) != len(entries) {
			t.Errorf("ApplyBatch() returned %d responses, want %d", len(responses), len(entries))
		}
	}
	if !bytes.Equal(other.snapshot(), m.snapshot()) {
		t.Error("the states differ")
	}
}

func TestSnapshotRejectsStateOlderThanItsIndex(t *testing.T) {
	m := openMachine(t, fsm.Settings{})
	older := m.snapshot()
	m.mustApply(acquire("k", "x", "", time.Second))
	s, err := m.Snapshot()
	require.NoError(t, errors.Join(err, m.restore(older)))
	if to := (&sink{}); s.Persist(to) == nil || !to.cancelled {
		t.Error("Persist wrote an older state, want an error and a canceled sink")
	}
}

func FuzzSnapshot(f *testing.F) {
	for _, m := range []*machine{populated(f), administered(f)} {
		good := m.snapshot()
		f.Add(good[:len(good)-checksumBytes])
	}
	empty := newMachine(f).snapshot()
	f.Add(empty[:len(empty)-checksumBytes])
	f.Fuzz(func(t *testing.T, content []byte) {
		// Use a valid checksum, so that the fuzzer reaches the other checks.
		sum := checksum(content)
		data := append(bytes.Clone(content), sum...)
		err := fsm.CheckSnapshot(bytes.NewReader(data))
		var unknown *fsm.UnknownSnapshotError
		var corrupt *fsm.CorruptSnapshotError
		if err != nil && !errors.As(err, &unknown) && !errors.As(err, &corrupt) {
			t.Errorf("CheckSnapshot() returned an untyped error: %v", err)
		}
		if err != nil {
			return
		}
		m := newMachine(t)
		if err := m.restore(data); err != nil {
			t.Fatalf("Restore() of a valid snapshot = %v, want nil", err)
		}
		if !bytes.Equal(m.snapshot(), data) {
			t.Error("snapshot changed in a round trip")
		}
	})
}

// frames splits a snapshot into its frames.
func frames(t *testing.T, snapshot []byte) [][]byte {
	var all [][]byte
	rest := snapshot[headerBytes : len(snapshot)-checksumBytes]
	for len(rest) > 0 {
		n, width := binary.Uvarint(rest[1:])
		end := 1 + width + int(n)
		all = append(all, rest[:end])
		rest = rest[end:]
	}
	if len(all) < 4 {
		t.Fatal("snapshot has fewer than 4 frames")
	}
	return all
}

// Each case rearranges the frames of a valid snapshot, and fixes the checksum. CheckSnapshot must still reject it.
func TestSnapshotRejectsInvalidFrameSequences(t *testing.T) {
	good := populated(t).snapshot()
	header := good[:headerBytes]
	// The frames are:
	//
	//	0       the metadata ("meta")
	//	1, 2    the records
	//	from 3  the history: three frames of operations other than renewals, and two frames of renewals
	//	last    the end frame, whose four bytes count the sessions (0), records (2) and history frames (3 and 2)
	all := frames(t, good)
	join := func(frames ...[]byte) []byte {
		content := slices.Concat(append([][]byte{header}, frames...)...)
		return fixChecksum(append(content, make([]byte, checksumBytes)...))
	}
	insertAt := func(i int, frame []byte) []byte { return join(slices.Insert(slices.Clone(all), i, frame)...) }
	require.NoError(t, fsm.CheckSnapshot(bytes.NewReader(join(all...))))
	last := len(all) - 1
	if !bytes.Equal(all[last], []byte{frameEnd, 4, 0, 2, 3, 2}) {
		t.Fatalf("end frame = %x, want 060400020302", all[last])
	}
	// In the meta, the key count follows version, index, term and a flag, and then the clock and the latest expiry.
	moreKeys := bytes.Clone(all[0])
	moreKeys[2+4+9+9]++ // skip the kind, the length, four 1-byte varints and two 9-byte varints

	adjustedEnd := []byte{frameEnd, 4, 0, 2, 2, 2} // counts one frame of operations less
	for name, data := range map[string][]byte{
		"no meta":                         join(all[1:]...),
		"meta twice":                      insertAt(0, all[0]),
		"records swapped":                 join(slices.Concat(all[:1], all[2:3], all[1:2], all[3:])...),
		"duplicate record":                insertAt(1, all[1]),
		"missing record":                  join(slices.Delete(slices.Clone(all), 1, 2)...),
		"missing operation":               join(slices.Delete(slices.Clone(all), 3, 4)...),
		"no end":                          join(all[:last]...),
		"end twice":                       join(append(slices.Clone(all), all[last])...),
		"unknown frame kind":              insertAt(last, []byte{frameUnknown, 0}),
		"oversized frame":                 insertAt(last, []byte{frameRenewals, 0xff, 0xff, 0xff, 0x7f}),
		"missing operation, adjusted end": join(slices.Concat(all[:3], all[4:last], [][]byte{adjustedEnd})...),
		"wrong key count":                 join(slices.Insert(slices.Clone(all[1:]), 0, moreKeys)...),
		"an empty operation":              insertAt(last, []byte{frameRenewals, 0}),
	} {
		var corrupt *fsm.CorruptSnapshotError
		if err := fsm.CheckSnapshot(bytes.NewReader(data)); !errors.As(err, &corrupt) {
			t.Errorf("CheckSnapshot(%s) = %v, want a CorruptSnapshotError", name, err)
		}
	}
}

const checksumBytes = 8

func checksum(data []byte) []byte { return binary.BigEndian.AppendUint64(nil, xxhash.Sum64(data)) }

// The heap limit is much smaller than the state.
func TestSnapshotMemoryIsBounded(t *testing.T) {
	testsize.Full(t, "writes 200,000 records")
	const records, perEntry, limit = 200_000, 2000, 24 << 20
	m := openMachine(t, fsm.Settings{})
	for i := range records / perEntry {
		mutations := make([]protocol.Mutation, perEntry)
		for j := range mutations {
			mutations[j] = acquire(fmt.Sprintf("orgs/some-organization/tenants/tenant-%09d", i*perEntry+j), "host-17.example.org/worker-3", "request-0123456789abcdef", time.Minute)
		}
		m.do(mutations...)
	}
	file, err := os.Create(t.TempDir() + "/snapshot")
	require.NoError(t, err)
	defer file.Close()
	peak := &heapPeak{}
	s, err := m.Snapshot()
	require.NoError(t, err)
	peak.start()
	require.NoError(t, s.Persist(&fileSink{file, peak}))
	s.Release()
	size, err := file.Seek(0, io.SeekCurrent)
	require.NoError(t, err)
	_, err = file.Seek(0, io.SeekStart)
	require.NoError(t, err)
	other := newMachine(t)
	require.NoError(t, other.Restore(io.NopCloser(&peakReader{file, peak})))
	t.Logf("a snapshot of %d MiB took %d MiB of heap", size>>20, peak.max>>20)
	if peak.max > limit {
		t.Errorf("heap grew by %d MiB, want at most %d", peak.max>>20, limit>>20)
	}
	if other.lastDigest() != m.lastDigest() || other.Keys() != records {
		t.Error("the states differ")
	}
}

// heapPeak measures the live heap periodically.
type heapPeak struct {
	base, max, calls uint64
}

func liveHeap() uint64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return stats.HeapAlloc
}

func (p *heapPeak) start() { p.base = liveHeap() }

func (p *heapPeak) sample() {
	p.calls++
	if p.calls%20 != 0 {
		return
	}
	if live := liveHeap(); live > p.base {
		p.max = max(p.max, live-p.base)
	}
}

type fileSink struct {
	*os.File
	peak *heapPeak
}

func (s *fileSink) Write(b []byte) (int, error) { s.peak.sample(); return s.File.Write(b) }
func (*fileSink) Close() error                  { return nil }
func (*fileSink) Cancel() error                 { return nil }
func (*fileSink) ID() string                    { return "file" }

type peakReader struct {
	io.Reader
	peak *heapPeak
}

func (r *peakReader) Read(b []byte) (int, error) { r.peak.sample(); return r.Reader.Read(b) }
