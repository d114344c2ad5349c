package raftcompat

import (
	"io"
	"sync"
)

// interruptibleReader reads a source through a pipe, so that a Read can be interrupted while the source blocks.
type interruptibleReader struct {
	out     *io.PipeReader
	in      *io.PipeWriter
	copying sync.WaitGroup
}

func newInterruptibleReader() *interruptibleReader {
	out, in := io.Pipe()
	return &interruptibleReader{out: out, in: in}
}

// start begins to read source. The caller must call stop.
func (r *interruptibleReader) start(source io.Reader) {
	r.copying.Go(func() {
		_, err := io.Copy(r.in, source)
		_ = r.in.CloseWithError(err)
	})
}

func (r *interruptibleReader) Read(b []byte) (int, error) { return r.out.Read(b) }

// interrupt makes Read fail with cause. It is safe for concurrent use.
func (r *interruptibleReader) interrupt(cause error) { _ = r.in.CloseWithError(cause) }

// stop returns when the source is no longer being read.
func (r *interruptibleReader) stop() {
	_ = r.out.Close()
	r.copying.Wait()
}
