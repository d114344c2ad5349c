package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/golden"
)

// goldenRing returns a journal of 8 blocks. Its records are 101 to 106, which have been moved, a vote, and an append of
// two blocks that wraps around.
func goldenRing(t testing.TB) (ring, checkpoint, LogChange) {
	d := &modelDisk{db: content{entries: map[uint64]string{}}, cached: blankRing(8, 100), step: func(string) {}}
	j := newJournal(d, d, 8)
	require.NoError(t, j.begin(d.cached, []byte("first")))
	for i := range uint64(6) {
		require.NoError(t, j.Write(LogChange{Metadata: []byte("moved"), Put: []Entry{{1 + i, []byte("moved entry")}}}))
	}
	require.NoError(t, j.Move())
	require.NoError(t, j.Write(LogChange{Metadata: []byte("vote")}))
	last := LogChange{Metadata: []byte("last"), Put: []Entry{{7, bytes.Repeat([]byte("seven "), 700)}, {8, []byte("eight")}}}
	require.NoError(t, j.Write(last))
	return d.cached, checkpoint{moved: 106, blocks: 8}, last
}

func TestGoldenJournal(t *testing.T) {
	r, from, last := goldenRing(t)
	golden.Equal(t, "raft.journal", r)
	tail, err := readRing(JournalFile, r, from)
	require.NoError(t, err)
	wrapped := slices.Concat(r[7*blockBytes:], r[:blockBytes])
	require.Equal(t, journalTail{change: last, last: wrapped, newest: 108, highest: 108, blocks: 3, end: 1}, tail)

	stored := from.before([]byte("\x01metadata"))
	golden.Equal(t, "checkpoint", stored)
	got, metadata, err := cutCheckpoint(stored)
	require.NoError(t, err)
	require.Equal(t, from, *got)
	require.Equal(t, "\x01metadata", string(metadata))
}

func isCorruptRing(r ring, from checkpoint) bool {
	_, err := readRing(JournalFile, r, from)
	_, corrupt := errors.AsType[*CorruptError](err)
	return corrupt
}

func TestJournalDetectsEveryFlippedBit(t *testing.T) {
	r, from, _ := goldenRing(t)
	for at := range r {
		for bit := range 8 {
			if testing.Short() && bit != at%8 {
				continue
			}
			r[at] ^= 1 << bit
			if !isCorruptRing(r, from) {
				t.Fatalf("bit %d of byte %d was not noticed", bit, at)
			}
			r[at] ^= 1 << bit
		}
	}
}

func TestJournalDetectsEveryReplacedSector(t *testing.T) {
	intact, from, _ := goldenRing(t)
	for position := range intact.sectors() {
		for name, sector := range map[string][]byte{
			"zeros":     make([]byte, sectorBytes),
			"ones":      bytes.Repeat([]byte{0xff}, sectorBytes),
			"misplaced": intact.sector(position + 1),
		} {
			r := ring(bytes.Clone(intact))
			copy(r.sector(position), sector)
			require.True(t, isCorruptRing(r, from), "%s in sector %d", name, position)
		}
		require.True(t, isCorruptRing(intact[:position*sectorBytes], from), "truncated to %d sectors", position)
	}
	for position := range maxJournalBlocks * blockSectors {
		if sumSector(make([]byte, sectorBytes), position) == 0 {
			t.Errorf("a zeroed sector is valid at %d", position)
		}
	}
}

// The disk has acknowledged a write, but a sector still has its earlier content. Only the last record may look like that.
func TestJournalDetectsALostWriteBeforeTheLast(t *testing.T) {
	intact, from, _ := goldenRing(t)
	const vote = 6 * blockSectors
	for lost := 1; lost < 1<<blockSectors; lost++ {
		r := ring(bytes.Clone(intact))
		for i := range blockSectors {
			if lost&(1<<i) != 0 {
				copy(r.sector(vote+i), blankRing(8, 100).sector(vote+i))
			}
		}
		require.True(t, isCorruptRing(r, from), "lost sectors %08b", lost)
	}
}

func TestJournalMustContinueItsCheckpoint(t *testing.T) {
	r, _, _ := goldenRing(t)
	for name, moved := range map[string]uint64{"an older journal": 109, "an older raft.db": 100, "another log": 7} {
		require.True(t, isCorruptRing(r, checkpoint{moved: moved, blocks: 8}), name)
	}
	require.True(t, isCorruptRing(blankRing(8, 200), checkpoint{moved: 106, blocks: 8}), "a new journal")
}

// The input is changes to an intact journal. Their checksums are corrected, so that the fuzzer reaches the other checks.
// If the disk loses the newest transaction of raft.db, the one before it must not say that the log is complete.
func TestLostCheckpointHidesNoRecord(t *testing.T) {
	d := &modelDisk{db: content{entries: map[uint64]string{}, metadata: "clean"}}
	var before content
	d.step = func(name string) {
		if name == "transaction begins" {
			before = d.db
		}
	}
	require.NoError(t, newJournal(d, d, 8).begin(nil, []byte("clean")))
	found, _, err := cutCheckpoint([]byte(before.metadata))
	require.NoError(t, err)
	require.NotNil(t, found)
}

func FuzzJournal(f *testing.F) {
	intact, from, _ := goldenRing(f)
	f.Add([]byte{}, from.moved)
	f.Add([]byte{0x70, sectorPartsAt, 0xff, 0x70, sectorPayloadAt + 8, 0xff}, from.moved)
	f.Fuzz(func(t *testing.T, changes []byte, moved uint64) {
		_, _, _ = cutCheckpoint(changes)
		_, _ = decodeRecord(changes)
		r := ring(bytes.Clone(intact))
		for ; len(changes) >= 3; changes = changes[3:] {
			at := int(binary.BigEndian.Uint16(changes)) % len(r)
			r[at] = changes[2]
			s := r.sector(at / sectorBytes)
			binary.BigEndian.PutUint32(s, sumSector(s, at/sectorBytes))
		}
		tail, err := readRing(JournalFile, r, checkpoint{moved: moved, blocks: from.blocks})
		if err != nil {
			require.ErrorAs(t, err, new(*CorruptError))
			return
		}
		require.True(t, moved <= tail.newest && tail.newest <= tail.highest, "%+v", tail)
		require.True(t, tail.blocks <= from.blocks && tail.end < from.blocks, "%+v", tail)
	})
}
