package logqueue_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/leasenode/leasenode/internal/base/logqueue"
)

// The first line blocks the destination. The queue then accepts lines until it has 4 MiB, and counts 400 extra
// bytes for each: 10,460 empty lines, or 4 of 1 MiB. Three more are dropped.
func TestWriterLimitsLinesAndBytes(t *testing.T) {
	for line, fit := range map[string]int{"\n": 10460, strings.Repeat("x", 1<<20): 4} {
		synctest.Test(t, func(t *testing.T) {
			out := &blockingWriter{open: make(chan struct{})}
			w := logqueue.NewWriter(out, func(dropped int) { fmt.Fprintln(out, "dropped", dropped) })
			fmt.Fprintln(w, "first")
			synctest.Wait()
			for range fit + 3 {
				fmt.Fprint(w, line)
			}
			if got := w.Dropped(); got != 3 {
				t.Errorf("dropped %d lines of %d bytes, want 3", got, len(line))
			}
			close(out.open)
			w.Flush()
			fmt.Fprintln(w, "last")
			w.Flush()
			if got, want := out.text.String(), "first\n"+strings.Repeat(line, fit)+"dropped 3\nlast\n"; got != want {
				t.Errorf("wrong output: got %d bytes, want %d", len(got), len(want))
			}
		})
	}
}
