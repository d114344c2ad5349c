package storage

import (
	"bytes"
	"encoding/binary"
	"errors"
	"reflect"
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

// isFreeInGolden reports whether a sector of the golden ring holds nothing but a moved record.
func isFreeInGolden(position int) bool {
	return 1 <= position/blockSectors && position/blockSectors <= 5
}

// handlesDamage reports whether a damaged golden ring yields its whole tail if isFree, and is corrupt otherwise.
func handlesDamage(r ring, from checkpoint, last LogChange, isFree bool) bool {
	if !isFree {
		return isCorruptRing(r, from)
	}
	tail, err := readRing(JournalFile, r, from)
	return err == nil && tail.highest == 108 && tail.blocks == 3 && len(tail.repairs) == 1 && reflect.DeepEqual(last, tail.change)
}

func TestJournalDetectsEveryFlippedBit(t *testing.T) {
	r, from, last := goldenRing(t)
	for at := range r {
		for bit := range 8 {
			isPayload := at%sectorBytes >= sectorPayloadAt
			if isPayload && (bit != at%8 || (testing.Short() && at%7 != 0)) { // the checksum treats these alike
				continue
			}
			r[at] ^= 1 << bit
			if !handlesDamage(r, from, last, isFreeInGolden(at/sectorBytes)) {
				t.Fatalf("bit %d of byte %d was mishandled", bit, at)
			}
			r[at] ^= 1 << bit
		}
	}
}

func TestJournalDetectsEveryReplacedSector(t *testing.T) {
	intact, from, last := goldenRing(t)
	for position := range intact.sectors() {
		for name, sector := range map[string][]byte{
			"zeros":     make([]byte, sectorBytes),
			"ones":      bytes.Repeat([]byte{0xff}, sectorBytes),
			"misplaced": intact.sector(position + 1),
		} {
			r := ring(bytes.Clone(intact))
			copy(r.sector(position), sector)
			require.True(t, handlesDamage(r, from, last, isFreeInGolden(position)), "%s in sector %d", name, position)
		}
		require.True(t, isCorruptRing(intact[:position*sectorBytes], from), "truncated to %d sectors", position)
	}
	for position := range maxJournalBlocks * blockSectors {
		if sumSector(make([]byte, sectorBytes), position) == 0 {
			t.Errorf("a zeroed sector is valid at %d", position)
		}
	}
}

// Any sectors of one block are invalid. Only a valid one can show that the block is free.
func TestJournalRepairsOnlyFreeBlocks(t *testing.T) {
	intact, from, last := goldenRing(t)
	const all = 1<<blockSectors - 1
	for block := range from.blocks {
		for invalid := 1; invalid <= all; invalid++ {
			r := ring(bytes.Clone(intact))
			for i := range blockSectors {
				if invalid&(1<<i) != 0 {
					clear(r.sector(block*blockSectors + i))
				}
			}
			isFree := isFreeInGolden(block*blockSectors) && invalid != all
			require.True(t, handlesDamage(r, from, last, isFree), "sectors %08b of block %d", invalid, block)
		}
	}
}

// One sector of the last record has its earlier content, and another is invalid. The disk is evidently faulty, so this
// must not pass for a torn write.
func TestJournalRepairsNoBlockOfALaterRecord(t *testing.T) {
	intact, from, _ := goldenRing(t)
	for stale := range blockSectors {
		r := ring(bytes.Clone(intact))
		copy(r.sector(stale), blankRing(8, 100).sector(stale))
		clear(r.sector((stale + 1) % blockSectors))
		require.True(t, isCorruptRing(r, from), "stale sector %d", stale)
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

// The input is changes to an intact journal. Their checksums are corrected, so that the fuzzer reaches the other checks.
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
