package local

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/benbjohnson/litestream"
	"github.com/superfly/ltx"

	"github.com/leasenode/leasenode/internal/tenantdb/internal/catalog"
)

// Capture writes every commit that preceded the call to LTX files at [Dir.FilePath], and returns the new ones
// in order. The first of all is a snapshot. After an error, the copy can only be closed.
//
// It connects Litestream's WAL reader to its encoder, as litestream.DB does, but stops where the WAL index says
// that the commits end. litestream.DB reads on, and so takes the frames of a process that was killed in its commit.
// It then misses the real commits that overwrite them.
func (c *Copy) Capture(ctx context.Context) ([]catalog.File, error) {
	if err := c.capture(ctx); err != nil {
		return nil, err
	}
	files := c.pending
	c.pending = nil
	return files, nil
}

func (c *Copy) capture(ctx context.Context) error {
	now, err := c.settledState(ctx)
	if err != nil {
		return err
	}
	skipped := 0 // if the WAL has restarted, all its former frames were captured; see Copy.reader
	if now.salts() == c.captured.salts() {
		skipped = c.captured.WALFrames()
	}
	if now.WALFrames() == skipped {
		return nil
	}
	wal, err := os.Open(c.walPath())
	if err != nil {
		return err
	}
	defer wal.Close()
	source := pageSource{state: now, database: c.database, wal: wal}
	if err := source.readFrames(ctx, skipped); err != nil {
		return fmt.Errorf("read %s: %w", wal.Name(), err)
	}
	f, err := c.writeFile(ctx, source)
	if err != nil {
		return err
	}
	c.captured = now
	c.lastID = f.Max
	c.pending = append(c.pending, f)
	return c.verify(c.Path(), c.walPath())
}

// pageSource reads the pages of a database as they are in one state.
type pageSource struct {
	state         State
	database, wal *os.File
	frames        map[uint32]int64 // the offset of each changed page in the WAL
}

// readFrames finds the pages that have changed after the skipped frames.
func (s *pageSource) readFrames(ctx context.Context, skipped int) error {
	offset := func(frame int) int64 {
		return litestream.WALHeaderSize + int64(frame)*(litestream.WALFrameHeaderSize+s.state.pageSize())
	}
	if skipped > s.state.WALFrames() {
		return errors.New("commits have disappeared")
	}
	log := slog.New(slog.DiscardHandler)
	reader, err := litestream.NewWALReader(s.wal, log)
	if salts := s.state.salts(); skipped > 0 {
		reader, err = litestream.NewWALReaderWithOffset(ctx, s.wal, offset(skipped), salts[0], salts[1], log)
	}
	if err != nil {
		return err
	}
	s.frames = map[uint32]int64{}
	page := make([]byte, s.state.pageSize())
	for frame := skipped; frame < s.state.WALFrames(); frame++ {
		number, _, err := reader.ReadFrame(ctx, page) // it verifies the checksum
		if err != nil {
			return fmt.Errorf("frame %d: %w", frame+1, err)
		}
		s.frames[number] = offset(frame) + litestream.WALFrameHeaderSize
	}
	return nil
}

// pagesSince returns the numbers of the pages that have changed or were added, in order.
func (s *pageSource) pagesSince(before State) []uint32 {
	numbers := slices.Sorted(maps.Keys(s.frames))
	numbers = slices.DeleteFunc(numbers, func(n uint32) bool { return n > min(before.pages(), s.state.pages()) })
	for n := before.pages() + 1; n <= s.state.pages(); n++ {
		if n != ltx.LockPgno(uint32(s.state.pageSize())) { // SQLite leaves the page at 1 GiB unused
			numbers = append(numbers, n)
		}
	}
	return numbers
}

func (s *pageSource) readPage(number uint32, page []byte) error {
	if offset, changed := s.frames[number]; changed {
		_, err := s.wal.ReadAt(page, offset)
		return err
	}
	n, err := s.database.ReadAt(page, int64(number-1)*s.state.pageSize())
	if errors.Is(err, io.EOF) { // SQLite need not write a page that is free
		clear(page[n:])
		return nil
	}
	return err
}

func (c *Copy) writeFile(ctx context.Context, source pageSource) (catalog.File, error) {
	f := catalog.File{Epoch: c.epoch, Min: c.lastID + 1, Max: c.lastID + 1}
	output, err := os.Create(c.FilePath(f))
	if err != nil {
		return f, err
	}
	defer output.Close()
	buffer := bufio.NewWriterSize(output, 32<<10)
	encoder, err := ltx.NewEncoder(buffer)
	if err != nil {
		return f, err
	}
	err = encoder.EncodeHeader(ltx.Header{
		Version: ltx.Version, Flags: headerFlags, MinTXID: ltx.TXID(f.Min), MaxTXID: ltx.TXID(f.Max),
		PageSize: uint32(source.state.pageSize()), Commit: source.state.pages(), Timestamp: time.Now().UnixMilli(),
	})
	if err != nil {
		return f, err
	}
	if err := source.encode(ctx, encoder, c.captured); err != nil {
		return f, err
	}
	if err := buffer.Flush(); err != nil {
		return f, err
	}
	f.Size, err = output.Seek(0, io.SeekCurrent)
	return f, err
}

func (s *pageSource) encode(ctx context.Context, encoder *ltx.Encoder, since State) error {
	page := make([]byte, s.state.pageSize())
	for _, number := range s.pagesSince(since) {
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
