package local

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"

	"github.com/superfly/ltx"

	"github.com/leasenode/leasenode/proxy/internal/tenantdb/internal/catalog"
)

// SQLite commits by appending frames to its write-ahead log (WAL). A frame is a header and one changed page.
// When the WAL restarts from its beginning, it gets two new "salts": numbers that every frame repeats. To capture
// commits is to copy their pages to an LTX file, Litestream's format for a set of pages.
//
// For example, the previous capture ended with frame 2, and the WAL now has five frames:
//
//	frame  1  2 | 3  4  5
//	page   1  7 | 7  9  7
//
// The next LTX file gets page 9 from frame 4, and the latest version of page 7, from frame 5.
//
// A [State] is the header of the WAL index at some moment. It has the number of committed frames, the salts, and
// the size of the database.

const (
	walHeaderBytes   = 32
	frameHeaderBytes = 24
)

// Capture writes the commits since the previous call to one LTX file at [Dir.FilePath], if there are any. The first file
// of a new database is a snapshot, with every page. After an error, the copy can only be closed.
//
// Like a SQLite connection, it relies on the WAL index to say which frames are committed. Their checksums do not
// show that: a process that is killed in a commit can leave valid frames that SQLite ignores. See
// docs/internals/proxy.md.
func (c *Copy) Capture(ctx context.Context) (f catalog.File, found bool, err error) {
	err = c.advance(func() error {
		if err := c.capture(ctx); err != nil || len(c.pending) == 0 {
			return err
		}
		f, err = c.takePending(ctx) // [Copy.Checkpoint] captures too
		found = err == nil
		return err
	})
	return f, found, err
}

// takePending makes one file of those that are pending. It has one transaction ID, however many captures it took, so a
// history in which an ID is absent lacks an upload.
func (c *Copy) takePending(ctx context.Context) (f catalog.File, err error) {
	inputs := c.pending
	f, c.pending = inputs[0], nil
	if c.version.TXID == f.Base.TXID+1 {
		return f, nil
	}
	c.version.TXID = f.Base.TXID + 1
	f, err = c.MergeAs(ctx, Merging{Inputs: inputs, Base: f.Base, Version: c.version})
	c.RemoveFiles(slices.DeleteFunc(inputs, f.Same))
	return f, err
}

// maxPending limits the files that a merge of the pending ones opens.
const maxPending = 64

// limitPending merges pending files if there are too many. It leaves out each of the oldest that is larger than the rest
// together, so that a long migration does not merge the same pages over and over.
func (c *Copy) limitPending(ctx context.Context) error {
	if len(c.pending) < maxPending {
		return nil
	}
	first := 0
	for first < maxPending/2 && c.pending[first].Size > catalog.Bytes(c.pending[first+1:]) {
		first++
	}
	inputs := c.pending[first:]
	merged, err := c.Merge(ctx, inputs)
	if err != nil {
		return err
	}
	c.RemoveFiles(inputs)
	c.pending = append(c.pending[:first], merged)
	return nil
}

// capture writes the commits since c.captured to one file, if there are any, and adds it to c.pending.
func (c *Copy) capture(ctx context.Context) error {
	current, err := c.settledState(ctx) // waits if a commit is updating the WAL index
	if err != nil {
		return err
	}

	if !c.hasNewCommits(current) {
		return nil
	}
	wal, err := os.Open(c.walPath())
	if err != nil {
		return err
	}
	defer wal.Close()

	source := pageSource{state: current, database: c.database, wal: wal, pageOffsets: map[uint32]int64{}}
	cursor := c.cursorIn(current)
	if c.version.IsZero() {
		cursor = walCursor{}
	}
	lastFrame, err := source.indexFrames(cursor)
	if err != nil {
		return fmt.Errorf("read %s: %w", wal.Name(), err)
	}
	f, err := c.writeFile(ctx, source)
	if err != nil {
		return err
	}

	c.noteAlarmChanges(source)
	c.captured = current
	c.lastFrame = lastFrame
	c.version = f.Version
	c.pending = append(c.pending, f)
	// This fails if something has replaced the files that were just read.
	return c.verify(c.Path(), c.walPath())
}

// hasNewCommits reports whether the WAL has changed since c.captured, other than by merely restarting. If captured
// frames have vanished without a restart, it reports true, so that checkGrowth finds the damage.
func (c *Copy) hasNewCommits(current State) bool {
	if current.WALFrames() == 0 && c.cursorIn(current).frames == 0 { // the WAL is new, and still empty
		return false
	}
	return !current.endsLike(c.captured) // compares the last frames
}

// walCursor is how far a WAL has been captured. The zero value is its beginning.
type walCursor struct {
	frames int         // how many are captured
	last   frameHeader // the last of those
}

// cursorIn returns how far the current WAL has been captured.
func (c *Copy) cursorIn(current State) walCursor {
	if current.salts() != c.captured.salts() {
		// The WAL has restarted. Nothing is lost, because the copy's read transaction prevents a restart until all
		// frames are captured.
		return walCursor{}
	}
	return walCursor{frames: c.captured.WALFrames(), last: c.lastFrame}
}

// pageSource reads the pages of a database as they are in one state.
type pageSource struct {
	state         State
	database, wal *os.File
	pageOffsets   map[uint32]int64 // the offset of each changed page in the WAL
}

// frameHeader precedes each page in the WAL: https://sqlite.org/fileformat2.html#wal_file_format.
type frameHeader struct {
	Page, Commit    uint32
	Salts, Checksum [2]uint32
}

// indexFrames adds the frames after the cursor to s.pageOffsets, and returns the header of the last. Call it only if
// the WAL has changed.
func (s *pageSource) indexFrames(cursor walCursor) (frameHeader, error) {
	if err := s.checkGrowth(cursor); err != nil {
		return frameHeader{}, err
	}
	var header frameHeader
	for frame := cursor.frames; frame < s.state.WALFrames(); frame++ {
		var err error
		header, err = s.readHeader(frame)
		if err != nil {
			return frameHeader{}, err
		}
		s.pageOffsets[header.Page] = s.frameOffset(frame) + frameHeaderBytes
	}
	return header, nil
}

// checkGrowth checks that the WAL, which is known to have changed, was only appended to: the last captured frame is
// still in its place, and others follow it.
func (s *pageSource) checkGrowth(cursor walCursor) error {
	if cursor.frames == 0 {
		return nil
	}
	header, err := s.readHeader(cursor.frames - 1)
	if err != nil {
		return err
	}
	overwritten := header != cursor.last
	hasGrown := s.state.WALFrames() > cursor.frames
	if overwritten || !hasGrown {
		return errors.New("commits have disappeared")
	}
	return nil
}

// frameOffset returns where a frame, counted from 0, begins in the WAL.
func (s *pageSource) frameOffset(frame int) int64 {
	return walHeaderBytes + int64(frame)*(frameHeaderBytes+s.state.pageSize())
}

func (s *pageSource) readHeader(frame int) (frameHeader, error) {
	var data [frameHeaderBytes]byte
	if _, err := s.wal.ReadAt(data[:], s.frameOffset(frame)); err != nil {
		return frameHeader{}, err
	}
	return s.parseHeader(frame, data[:])
}

func (s *pageSource) parseHeader(frame int, data []byte) (frameHeader, error) {
	field := func(i int) uint32 { return binary.BigEndian.Uint32(data[4*i:]) }
	header := frameHeader{
		Page: field(0), Commit: field(1),
		Salts: [2]uint32{field(2), field(3)}, Checksum: [2]uint32{field(4), field(5)},
	}
	// After a large ROLLBACK TO, SQLite 3.40 commits frames whose salts are zero. Those are valid too.
	unsalted := header.Salts == [2]uint32{}
	if header.Page == 0 || (header.Salts != s.state.salts() && !unsalted) {
		return frameHeader{}, fmt.Errorf("frame %d does not belong to this WAL", frame+1)
	}
	return header, nil
}

// pagesSince returns the numbers of the pages that have changed or were added, in order.
func (s *pageSource) pagesSince(before State) []uint32 {
	// Of the pages that exist in both states, take those that have changed. Then add all pages by which the
	// database has grown. Since the zero state, that is every page.
	numbers := slices.Sorted(maps.Keys(s.pageOffsets))
	lastCommonPage := min(before.pages(), s.state.pages())
	numbers = slices.DeleteFunc(numbers, func(n uint32) bool { return n > lastCommonPage })
	for n := before.pages() + 1; n <= s.state.pages(); n++ {
		if n != ltx.LockPgno(uint32(s.state.pageSize())) { // SQLite leaves the page at 1 GiB unused
			numbers = append(numbers, n)
		}
	}
	return numbers
}

// readPage reads a page from the WAL if it has changed, and otherwise from the database file.
func (s *pageSource) readPage(number uint32, page []byte) error {
	if offset, changed := s.pageOffsets[number]; changed {
		_, err := s.wal.ReadAt(page, offset)
		return err
	}
	return readPages(s.database, page, int64(number-1)*s.state.pageSize())
}

func readPages(database *os.File, pages []byte, offset int64) error {
	n, err := database.ReadAt(pages, offset)
	if errors.Is(err, io.EOF) { // the file can end early, because SQLite need not write unused pages
		clear(pages[n:])
		return nil
	}
	return err
}

// writeFile writes the next LTX file, with the pages of source that have changed since c.captured.
func (c *Copy) writeFile(ctx context.Context, source pageSource) (catalog.File, error) {
	// A capture takes one transaction ID, however many commits it has.
	f := catalog.File{Base: c.version, Version: catalog.Version{Epoch: c.epoch, TXID: c.version.TXID + 1}}
	since := c.captured
	if f.IsSnapshot() {
		since = State{}
	}
	output, err := os.Create(c.FilePath(f))
	if err != nil {
		return f, err
	}
	defer output.Close()

	encoder, done, err := borrowEncoder(ctx, output)
	if err != nil {
		return f, err
	}
	defer done()

	err = encoder.EncodeHeader(ltx.Header{
		Version:   ltx.Version,
		Flags:     headerFlags,
		MinTXID:   ltx.TXID(f.Version.TXID),
		MaxTXID:   ltx.TXID(f.Version.TXID),
		PageSize:  uint32(source.state.pageSize()),
		Commit:    source.state.pages(), // LTX's name for the size of the database
		Timestamp: c.now().UnixMilli(),
	})
	if err != nil {
		return f, err
	}

	if err := source.encode(ctx, &encoder.Encoder, since); err != nil {
		return f, err
	}
	if err := encoder.buffer.Flush(); err != nil {
		return f, err
	}
	f.Size, err = output.Seek(0, io.SeekCurrent)
	return f, err
}

// encode writes the pages that have changed since a state, and closes the encoder.
func (s *pageSource) encode(ctx context.Context, encoder *ltx.Encoder, since State) error {
	page := make([]byte, s.state.pageSize())
	turns := beginTurns(ctx)
	defer turns.end()
	for _, number := range s.pagesSince(since) {
		turns.use(len(page))
		if err := context.Cause(ctx); err != nil {
			return err
		}
		if err := s.readPage(number, page); err != nil {
			return err
		}
		if err := encoder.EncodePage(ltx.PageHeader{Pgno: number}, page); err != nil {
			return err
		}
	}
	return encoder.Close()
}
