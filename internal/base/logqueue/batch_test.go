package logqueue_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/logqueue"
)

type writerFunc func([]byte)

func (f writerFunc) Write(p []byte) (int, error) {
	f(p)
	return len(p), nil
}

func TestBatchDelaysALineOnlyBriefly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		writes := make(chan string, 10)
		batch := logqueue.NewBatch(logqueue.NewWriter(writerFunc(func(p []byte) { writes <- string(p) }), nil))
		for range 2 {
			time.Sleep(time.Hour)
			began := time.Now()
			fmt.Fprintln(batch, "a")
			time.Sleep(99 * time.Millisecond)
			fmt.Fprintln(batch, "b")
			require.Equal(t, "a\nb\n", <-writes)
			require.Equal(t, 100*time.Millisecond, time.Since(began))
		}
		fmt.Fprintln(batch, "last")
		batch.Flush()
		require.Len(t, writes, 1)
	})
}

func TestBatchDeliversOrCountsEachLine(t *testing.T) {
	for _, size := range []int{10, 150, 4096, 5000} {
		synctest.Test(t, func(t *testing.T) {
			line, total := strings.Repeat("x", size-1)+"\n", 6<<20/size
			resume := make(chan struct{})
			var delivered, reported, longest int
			writer := logqueue.NewWriter(writerFunc(func(p []byte) {
				<-resume
				delivered += strings.Count(string(p), line)
				longest = max(longest, len(p))
			}), func(dropped int) { reported += dropped })
			batch := logqueue.NewBatch(writer)
			for range total {
				_, _ = batch.Write([]byte(line))
			}
			close(resume)
			batch.Flush()
			synctest.Wait()
			require.Positive(t, reported)
			require.Equal(t, total, delivered+reported)
			require.EqualValues(t, reported, writer.Dropped())
			require.Equal(t, max(1, 4096/size)*size, longest)
		})
	}
}
