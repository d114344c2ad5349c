package storage

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
)

// This test runs a journal on a simulated disk. Before and after every write and sync, it branches off: it crashes a copy
// of the disk in several ways, and recovers it. It crashes those recoveries too, and the writes that follow them.
//
// raft.db is a map here, whose transactions are atomic. bolt_test.go tests that of the real one.

// content is a log: its entries by index, and its metadata record.
type content struct {
	entries  map[uint64]string
	metadata string
}

func (c content) with(change LogChange) content {
	next := content{entries: maps.Clone(c.entries), metadata: string(change.Metadata)}
	maps.DeleteFunc(next.entries, func(index uint64, _ string) bool { return change.Delete.has(index) })
	for _, e := range change.Put {
		next.entries[e.Index] = string(e.Value)
	}
	return next
}

func (c content) equals(other content) bool {
	return c.metadata == other.metadata && maps.Equal(c.entries, other.entries)
}

func (c content) span() (r Range) {
	if indexes := slices.Sorted(maps.Keys(c.entries)); len(indexes) > 0 {
		r = Range{indexes[0], indexes[len(indexes)-1]}
	}
	return r
}

// modelDisk has both files. It is their [journalFile] and [entryStore].
type modelDisk struct {
	db      content
	durable ring  // the journal as of its last sync
	cached  ring  // the journal as a process sees it
	dirty   []int // the sectors that the next sync writes
	// step is called at each point where a crash can make a difference.
	step func(name string)
	// duringMove, if set, is called once in the next transaction of raft.db.
	duringMove func()
}

func (d *modelDisk) WriteAt(b []byte, offset int64) (int, error) {
	end := int(offset) + len(b)
	d.cached = append(d.cached, make([]byte, max(0, end-len(d.cached)))...)
	copy(d.cached[offset:], b)
	for at := int(offset); at < end; at += sectorBytes {
		d.dirty = append(d.dirty, at/sectorBytes)
	}
	d.step("journal written")
	return len(b), nil
}

func (d *modelDisk) Sync() error {
	d.step(syncBegins)
	d.durable, d.dirty = d.writtenBack(func(int) bool { return true }), nil
	d.step("journal synced")
	return nil
}

const syncBegins = "sync begins"

// writtenBack returns the journal on the disk after some of the dirty sectors have reached it.
func (d *modelDisk) writtenBack(keeps func(position int) bool) ring {
	r := append(ring(bytes.Clone(d.durable)), make([]byte, len(d.cached)-len(d.durable))...)
	for _, position := range d.dirty {
		if keeps(position) {
			copy(r.sector(position), d.cached.sector(position))
		}
	}
	return r
}

func (d *modelDisk) Write(c LogChange) error {
	d.step("transaction begins")
	if during := d.duringMove; during != nil {
		d.duringMove = nil
		during()
	}
	d.db = d.db.with(c)
	d.step("transaction committed")
	return nil
}

func (d *modelDisk) Read(index uint64) ([]byte, error) {
	if value, ok := d.db.entries[index]; ok {
		return []byte(value), nil
	}
	return nil, nil
}

func (d *modelDisk) Close() error { return nil }

// crashes returns what the disk can be after a crash: that of the process, and power losses that keep none, one, all
// but one, and random subsets of the unsynced sectors.
//
// If a sync fails, the node exits, and Linux keeps the pages in its cache as if they were written.
func (d *modelDisk) crashes(r *rand.Rand, step string) []*modelDisk {
	all := []*modelDisk{{db: d.db, durable: d.durable, cached: bytes.Clone(d.cached), dirty: slices.Clone(d.dirty)}}
	if len(d.dirty) == 0 {
		return all
	}
	if step == syncBegins {
		return []*modelDisk{{db: d.db, durable: d.durable, cached: bytes.Clone(d.cached)}}
	}
	chosen := d.dirty[r.IntN(len(d.dirty))]
	for _, keeps := range []func(position int) bool{
		func(int) bool { return false },
		func(position int) bool { return position == chosen },
		func(position int) bool { return position != chosen },
		func(position int) bool { return position < chosen },
		func(int) bool { return r.IntN(2) == 0 },
	} {
		left := d.writtenBack(keeps)
		all = append(all, &modelDisk{db: d.db, durable: left, cached: bytes.Clone(left)})
	}
	return all
}

// modelRun is one branch: a disk, and the processes that use it one after another.
type modelRun struct {
	t       *testing.T
	random  *rand.Rand
	blocks  int
	depth   int // the number of crashes that lead here
	history string
	seen    map[string]int // counts the cases, for all branches

	disk    *modelDisk
	journal *journal
	// allowed has what the next start may find: all that was acknowledged or recovered, and any write in progress.
	allowed []content
}

// maxModelDepth lets a crash follow the recovery from a crash in a recovery.
const maxModelDepth = 3

func (m *modelRun) step(name string) {
	// The trunk crashes everywhere. The branches crash less often, or their number would explode.
	if m.depth == maxModelDepth || (m.depth > 0 && m.random.IntN(25) > 0) {
		return
	}
	for i, disk := range m.disk.crashes(m.random, name) {
		branch := *m
		branch.depth, branch.disk = m.depth+1, disk
		branch.history = fmt.Sprintf("%s, crash %d after %q", m.history, i, name)
		m.seen[fmt.Sprint("depth ", branch.depth)]++
		if m.depth == 0 && m.random.IntN(4) == 0 {
			branch.recoverWithFlippedBit()
		}
		branch.run(2)
	}
}

// recoverWithFlippedBit starts on a copy of the disk with one flipped bit. The start may fail, but must lose nothing.
func (m modelRun) recoverWithFlippedBit() {
	from, _, err := cutCheckpoint([]byte(m.disk.db.metadata))
	require.NoError(m.t, err)
	if from == nil {
		return
	}
	r, at := ring(bytes.Clone(m.disk.cached)), m.random.IntN(len(m.disk.cached))
	r[at] ^= 1 << m.random.IntN(8)
	if isCorruptRing(r, *from) {
		m.seen["corrupt"]++
		return
	}
	m.seen["repaired"]++
	m.depth, m.history = maxModelDepth, fmt.Sprintf("%s, byte %d changed", m.history, at)
	m.disk = &modelDisk{db: m.disk.db, durable: r, cached: bytes.Clone(r)}
	m.start()
	require.True(m.t, m.disk.durable.isValid(at/sectorBytes), "the repair is not durable: %s", m.history)
}

// start opens the disk as [openJournal] does, and checks its content.
func (m *modelRun) start() {
	d := m.disk
	d.step = m.step
	m.journal = newJournal(d, d, m.blocks)
	from, metadata, err := cutCheckpoint([]byte(d.db.metadata))
	require.NoError(m.t, err)
	if from == nil {
		require.NoError(m.t, m.journal.begin(bytes.Clone(d.cached), metadata))
	} else {
		tail, err := readRing(JournalFile, d.cached, *from)
		require.NoError(m.t, err, "a crash has kept the node from starting: %s", m.history)
		if tail.blocks > 0 {
			metadata = tail.change.Metadata
		}
		if tail.highest > tail.newest {
			m.seen["torn"]++
		}
		require.NoError(m.t, m.journal.resume(tail, metadata))
	}
	m.check()
}

// check compares the log with what is allowed. From then on, the node relies on what it has found.
func (m *modelRun) check() {
	found := content{entries: map[uint64]string{}, metadata: string(m.journal.state().metadata)}
	candidates := maps.Clone(m.disk.db.entries)
	for _, e := range m.journal.state().entries {
		candidates[e.Index] = ""
	}
	for index := range candidates {
		value, err := m.journal.Read(index)
		require.NoError(m.t, err)
		found.entries[index] = string(value)
	}
	if !slices.ContainsFunc(m.allowed, found.equals) {
		m.t.Fatalf("%s: found write %q with the entries %v, want write %q with %v",
			m.history, found.metadata, found.span(), m.allowed[0].metadata, m.allowed[0].span())
	}
	m.allowed = []content{found}
}

func (m *modelRun) write(c LogChange) {
	c.Metadata = fmt.Appendf(nil, "\x01%x", m.random.Uint64())
	next := m.allowed[0].with(c)
	m.allowed = []content{m.allowed[0], next}
	require.NoError(m.t, m.journal.Write(c))
	m.allowed = []content{next}
	m.step("acknowledged")
	m.check()
}

// appendOf returns entries for about that many blocks. Some end exactly at the end of a block.
func (m *modelRun) appendOf(blocks int) (c LogChange) {
	count := 1 + m.random.IntN(3)
	size := (blocks*blockSectors*payloadBytes-recordHeaderBytes-lengthBytes-17)/count - lengthBytes - m.random.IntN(2)*900
	for i := range count {
		value := bytes.Repeat(fmt.Appendf(nil, "%07x", m.random.Uint32()>>4), size/7+1)[:size]
		c.Put = append(c.Put, Entry{Index: m.allowed[0].span().Last + 1 + uint64(i), Value: value})
	}
	return c
}

func (m *modelRun) run(operations int) {
	m.start()
	for range operations {
		m.operate()
	}
}

func (m *modelRun) operate() {
	j, log := m.journal, m.allowed[0].span()
	switch choice := m.random.IntN(40); {
	case choice == 0 && log.First > 0:
		m.seen["prefix"]++
		m.write(LogChange{Delete: Range{log.First, log.First + m.random.Uint64N(log.size())}})
	case choice == 1 && log.First > 0:
		m.seen["suffix"]++
		m.write(LogChange{Delete: Range{log.Last - m.random.Uint64N(min(3, log.size())), log.Last}})
	case choice == 2:
		m.seen["large"]++
		m.write(m.appendOf(m.blocks/4 + 1))
	case choice == 3:
		m.seen["stop"]++
		require.NoError(m.t, j.Close())
		require.True(m.t, m.allowed[0].equals(m.disk.db), "after a stop, raft.db must have the whole log")
		m.start()
	case choice < 8:
		m.disk.duringMove = m.appendWhileRoom
		require.NoError(m.t, j.Move())
		m.disk.duringMove = nil
		m.check()
	case choice < 12:
		m.write(LogChange{}) // a vote
	default:
		c := m.appendOf(1 + m.random.IntN(m.blocks/4))
		if j.state().blocks+int(recordBlocks(c)) > m.blocks {
			m.seen["full"]++
		}
		if j.next+int(recordBlocks(c)) > m.blocks {
			m.seen["wrapped"]++
		}
		m.write(c)
	}
}

// appendWhileRoom fills the journal, as writes do that run beside a slow move.
func (m *modelRun) appendWhileRoom() {
	for m.journal.state().blocks < m.blocks && m.random.IntN(8) > 0 {
		m.seen["beside a move"]++
		m.write(m.appendOf(1))
	}
}

func TestJournalSurvivesEveryCrash(t *testing.T) {
	seen := map[string]int{}
	for seed := range uint64(testsize.Pick(40, 4)) {
		empty := content{entries: map[uint64]string{}, metadata: "\x01"}
		m := modelRun{
			t: t, random: rand.New(rand.NewPCG(seed, 1)), blocks: []int{8, 4, 9, 13}[seed%4], seen: seen,
			history: fmt.Sprint("seed ", seed), disk: &modelDisk{db: empty}, allowed: []content{empty},
		}
		m.run(40)
	}
	t.Log(seen)
	for _, name := range []string{
		"torn", "prefix", "suffix", "large", "stop", "full", "wrapped", "beside a move", "depth 3", "corrupt", "repaired",
	} {
		require.NotZero(t, seen[name], name)
	}
}

// failingDisk fails one kind of call.
type failingDisk struct {
	*modelDisk
	fails string
}

var errDisk = errors.New("input/output error")

func (d *failingDisk) failIf(call string, otherwise func() error) error {
	if d.fails == call {
		d.fails = "" // the disk then seems to work, as Linux reports after a failed sync
		return errDisk
	}
	return otherwise()
}

func (d *failingDisk) Sync() error { return d.failIf("sync", d.modelDisk.Sync) }

func (d *failingDisk) Write(c LogChange) error {
	return d.failIf("transaction", func() error { return d.modelDisk.Write(c) })
}

func TestJournalWritesNothingAfterAFailure(t *testing.T) {
	for _, call := range []string{"sync", "transaction"} {
		d := &failingDisk{modelDisk: &modelDisk{db: content{entries: map[uint64]string{}}, step: func(string) {}}}
		j := newJournal(d, d, 4)
		require.NoError(t, j.begin(nil, []byte{1}))
		d.fails = call
		require.ErrorIs(t, errors.Join(j.Write(LogChange{Metadata: []byte{1}}), j.Move()), errDisk)

		d.step = func(name string) { t.Errorf("after a failed %s: %s", call, name) }
		require.ErrorIs(t, j.Write(LogChange{Metadata: []byte{1}}), errDisk)
		require.ErrorIs(t, j.Write(LogChange{Delete: Range{1, 1}}), errDisk)
		require.NoError(t, j.Close())
	}
}
