package crashtest_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// Startup reads the whole log, but retains only the entries that it must apply.
func TestStartupDoesNotRetainLogInMemory(t *testing.T) {
	testsize.Full(t, "writes 100 MiB; TestLogSizeIsLimited covers the limits")
	c := newCluster(t, 1)
	c.Flags = func(int) []string {
		return []string{"--snapshot-mib", "8", "--log-tail-mib", "1000"}
	}
	c.StartAll()
	c.AwaitServing()
	writeLog(c, 100<<20)
	c.Kill(0)
	p := c.Start(0)
	c.AwaitServing()
	rssMiB := anonRSSKiB(t, p.PID()) >> 10
	t.Logf("anonymous RSS after startup: %d MiB", rssMiB)
	if rssMiB > 90 {
		t.Error("anonymous RSS exceeds 90 MiB: the log was retained")
	}
}

// writeLog grows the log by the given size, while the state stays small.
func writeLog(c *cluster, bytes int) {
	c.T.Helper()
	const writers, value = 200, 4000
	client := c.Dial()
	attributes := map[string]string{"a": strings.Repeat("x", value)}
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	var written sync.WaitGroup
	for w := range writers {
		written.Go(func() {
			key := fmt.Sprintf("key-%d", w)
			for range bytes / value / writers {
				a, err := client.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Minute, Attributes: attributes})
				if err == nil {
					_, err = client.Release(ctx, lease.ReleaseRequest{Key: key, Owner: "o", Epoch: a.Record.Epoch})
				}
				if err != nil {
					c.T.Errorf("write to %s: %v", key, err)
					return
				}
			}
		})
	}
	written.Wait()
}

// anonRSSKiB returns resident memory, including freed heap. It excludes mapped files such as raft.db.
func anonRSSKiB(t *testing.T, pid int) (kib int) {
	t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	require.NoError(t, err)
	_, after, _ := strings.Cut(string(text), "RssAnon:")
	_, err = fmt.Sscan(after, &kib)
	require.NoError(t, err)
	return kib
}
