package logqueue

import (
	"sync"
	"time"
)

const (
	// maxBatchBytes is PIPE_BUF on Linux. A larger write could be mixed with the output of another process.
	maxBatchBytes = 4096
	batchDelay    = 100 * time.Millisecond
)

// Batch is a [Writer] for frequent lines. It saves system calls by joining lines, which it delays by up to 100 ms. It is
// safe for concurrent use. Its owner must call [Batch.Flush] at the end.
type Batch struct {
	writer *Writer

	mu    sync.Mutex
	text  []byte
	lines int
	timer *time.Timer // pending while lines is positive
}

// NewBatch returns a batch that passes its lines to w.
func NewBatch(w *Writer) *Batch {
	b := &Batch{writer: w}
	b.timer = time.AfterFunc(batchDelay, b.pass)
	return b
}

// Write implements [io.Writer].
func (b *Batch) Write(line []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.text)+len(line) > maxBatchBytes {
		b.passLocked()
	}
	if b.lines == 0 {
		b.timer.Reset(batchDelay)
	}
	b.text = append(b.text, line...)
	b.lines++
	return len(line), nil
}

func (b *Batch) pass() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.passLocked()
}

func (b *Batch) passLocked() {
	if b.lines > 0 {
		b.writer.write(b.text, b.lines)
	}
	b.text, b.lines = b.text[:0], 0
}

// Flush passes on the remaining lines, and waits like [Writer.Flush].
func (b *Batch) Flush() {
	b.timer.Stop()
	b.pass()
	b.writer.Flush()
}
