package logtest

import (
	"strings"
	"sync"
)

// Buffer collects the output of a logger or a process. It is safe for concurrent use, and its zero
// value is empty.
type Buffer struct {
	mu   sync.Mutex
	text strings.Builder
}

// Write appends p, and never fails.
func (b *Buffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

// String returns everything written so far.
func (b *Buffer) String() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.String()
}
