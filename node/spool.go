package node

import (
	"context"
	"errors"
	"io"
	"os"
	"sync"
)

// spool is a file that one goroutine writes while another reads it. The writer never waits for the
// reader.
type spool struct {
	ctx  context.Context // cancels writes
	file *os.File
	full func() bool // whether the disk is almost full

	mu      sync.Mutex
	changed sync.Cond // on mu
	written int64
	end     error // set by finish; io.EOF on success
	read    int64 // only the reader uses it
}

func newSpool(ctx context.Context, file *os.File, full func() bool) *spool {
	s := &spool{ctx: ctx, file: file, full: full}
	s.changed.L = &s.mu
	return s
}

// errDiskFull means that a backup would use disk space that the node needs.
var errDiskFull = errors.New("the node's disk is almost full")

// Write implements io.Writer.
func (s *spool) Write(b []byte) (int, error) {
	if err := s.ctx.Err(); err != nil {
		return 0, err
	}
	if s.full() {
		return 0, errDiskFull
	}
	n, err := s.file.WriteAt(b, s.written) // only the writer changes it
	s.mu.Lock()
	defer s.mu.Unlock()
	s.written += int64(n)
	s.changed.Broadcast()
	return n, err
}

// finish marks the end of the data. The reader then gets err, or io.EOF if err is nil.
func (s *spool) finish(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.end = err; err == nil {
		s.end = io.EOF
	}
	s.changed.Broadcast()
}

// Read implements io.Reader. It waits for the writer.
func (s *spool) Read(b []byte) (int, error) {
	s.mu.Lock()
	for s.read == s.written && s.end == nil {
		s.changed.Wait()
	}
	left, end := s.written-s.read, s.end
	s.mu.Unlock()
	if left == 0 {
		return 0, end
	}
	n, err := s.file.ReadAt(b[:min(int64(len(b)), left)], s.read)
	s.read += int64(n)
	return n, err
}
