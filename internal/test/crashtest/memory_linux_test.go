package crashtest_test

import (
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// A start reads the whole log, and has no more of it in memory than it has to apply.
func TestAStartDoesNotHoldItsLogInMemory(t *testing.T) {
	if testing.Short() {
		t.Skip("it writes 100 MiB; TestLogSizeIsLimited has the bounds")
	}
	for _, store := range []string{"bolt", "wal"} {
		t.Run(store, func(t *testing.T) {
			c := newCluster(t, 1)
			c.Flags = func(int) []string {
				return []string{"--log-store", store, "--snapshot-mib", "8", "--log-tail-mib", "1000"}
			}
			c.StartAll()
			c.AwaitServing()
			writeLog(c, 100<<20)
			c.Kill(0)
			p := c.Start(0)
			c.AwaitServing()
			took := ownKiB(t, p.PID()) >> 10
			if t.Logf("the node has %d MiB after its start", took); took > 90 {
				t.Error("that is as much as if it had kept its log")
			}
		})
	}
}

// writeLog has the log grow by that many bytes, while the state stays small.
func writeLog(c *cluster, bytes int) {
	c.T.Helper()
	const writers, value = 200, 4000
	client, attributes := c.Dial(), map[string]string{"a": strings.Repeat("x", value)}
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

// ownKiB returns how much memory the process has beside mapped files: with raft.db, the pages
// that were read count as resident. What a start has freed is still part of it.
func ownKiB(t *testing.T, pid int) (kib int) {
	t.Helper()
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		t.Fatal(err)
	}
	_, after, _ := strings.Cut(string(text), "RssAnon:")
	if _, err := fmt.Sscan(after, &kib); err != nil {
		t.Fatal(err)
	}
	return kib
}
