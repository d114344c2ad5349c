package logqueue

import (
	"bytes"
	"io"
	"sync/atomic"
)

// Writer is a writer that never blocks or fails. Each write is one line, which is delivered or
// dropped as a whole. It is safe for concurrent use. It runs one goroutine while lines are queued;
// its owner joins that with [Writer.Flush].
type Writer struct {
	target  io.Writer
	report  func(dropped int)
	queue   *queue
	dropped atomic.Uint64
}

// NewWriter returns a writer that queues lines for target. When delivery reaches the place at which
// a full queue dropped lines, it calls report, which may write to target directly.
func NewWriter(target io.Writer, report func(dropped int)) *Writer {
	return &Writer{target: target, report: report, queue: newQueue()}
}

// Write implements [io.Writer].
func (w *Writer) Write(p []byte) (int, error) {
	w.write(p, 1)
	return len(p), nil
}

func (w *Writer) write(p []byte, lines int) {
	text := bytes.Clone(p)
	queued := w.queue.push(&entry{
		size:    recordBytes + len(text),
		records: lines,
		deliver: func(dropped int) { w.deliver(text, lines, dropped) },
	})
	if !queued {
		w.dropped.Add(uint64(lines))
	}
}

func (w *Writer) deliver(text []byte, lines, dropped int) {
	if _, err := w.target.Write(text); err != nil {
		w.dropped.Add(uint64(lines))
	}
	if dropped > 0 {
		w.report(dropped)
	}
}

// Dropped returns the number of lines lost because the queue was full or the target failed.
func (w *Writer) Dropped() uint64 { return w.dropped.Load() }

// Flush waits like [Logger.Flush].
func (w *Writer) Flush() { w.queue.flush() }
