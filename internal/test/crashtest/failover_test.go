package crashtest_test

import (
	"context"
	"flag"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

var failovers = flag.Int("failovers", 0, "how often TestFailover stops a leader; 0 for 4, and once under -short")

// campaignMessage is what a node logs when it starts an election without waiting for Raft's election timeout.
const campaignMessage = "a quorum has no working leader"

// countInLogs returns how often text occurs in the nodes' logs, across restarts.
func (c *cluster) countInLogs(text string) (count int) {
	c.T.Helper()
	for _, n := range c.Nodes {
		log, err := os.ReadFile(n.Log)
		require.NoError(c.T, err)
		count += strings.Count(string(log), text)
	}
	return count
}

// enableMetrics gives each node a metrics address.
func (c *cluster) enableMetrics() (addrs []string) {
	for i := range c.Nodes {
		c.Nodes[i].MetricsAddr = c.FreeAddr()
		addrs = append(addrs, c.Nodes[i].MetricsAddr)
	}
	return addrs
}

// writers write continuously with default client settings, and record the time of each success.
type writers struct {
	stop context.CancelFunc
	done sync.WaitGroup

	mu        sync.Mutex
	succeeded []time.Time
}

// startWriters starts n goroutines that acquire new keys and record the time of each success.
func (c *cluster) startWriters(n int) *writers {
	ctx, cancel := context.WithCancel(context.Background())
	w := &writers{stop: cancel}
	client := c.Dial()
	for i := range n {
		w.done.Go(func() {
			// leave CPU time for the nodes
			pace := time.NewTicker(testsize.Pick(2*time.Millisecond, 20*time.Millisecond))
			defer pace.Stop()
			for k := 0; ctx.Err() == nil; k++ {
				<-pace.C
				call, cancel := context.WithTimeout(ctx, 10*time.Second)
				_, err := client.Acquire(call, lease.AcquireRequest{
					Key:   fmt.Sprintf("%p/%d/%d", w, i, k),
					Owner: "o",
					TTL:   time.Hour,
				})
				cancel()
				if err == nil {
					w.mu.Lock()
					w.succeeded = append(w.succeeded, time.Now())
					w.mu.Unlock()
				}
			}
		})
	}
	return w
}

// gap returns the longest time without a success since a moment.
func (w *writers) gap(since time.Time) time.Duration {
	w.mu.Lock()
	times := slices.Clone(w.succeeded)
	w.mu.Unlock()
	slices.SortFunc(times, time.Time.Compare)
	longest := time.Duration(0)
	last := since
	for _, at := range times {
		if at.After(since) {
			longest = max(longest, at.Sub(last))
			last = at
		}
	}
	return max(longest, time.Since(last))
}

// successes returns how many writes have succeeded since a moment.
func (w *writers) successes(since time.Time) (count int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, at := range w.succeeded {
		if at.After(since) {
			count++
		}
	}
	return count
}

func (w *writers) end() {
	w.stop()
	w.done.Wait()
}

// The test stops the leader repeatedly under load, and logs how long writes are interrupted. A killed leader must be
// replaced without an election timeout. On SIGTERM, the leader transfers leadership instead.
func TestFailover(t *testing.T) {
	for _, tc := range []struct {
		name   string
		signal syscall.Signal
	}{
		{"SIGKILL", syscall.SIGKILL},
		{"SIGTERM", syscall.SIGTERM},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := startCluster(t, 3)
			w := c.startWriters(testsize.Pick(16, 4))
			defer w.end()
			n := *failovers
			if n == 0 {
				n = testsize.Pick(4, 1)
			}
			var gaps []time.Duration
			initial := c.countInLogs(campaignMessage)
			withoutTimeout := func() int { return c.countInLogs(campaignMessage) - initial }
			// On an overloaded host, the election timeout may occasionally fire first.
			// So half of n must avoid it, and there are extra failovers to get there.
			const maxExtra = 10
			tooManyTimeouts := func() bool { return tc.signal == syscall.SIGKILL && withoutTimeout() < (n+1)/2 }
			for len(gaps) < n || (tooManyTimeouts() && len(gaps) < n+maxExtra) {
				gaps = append(gaps, c.failover(w, tc.signal))
				c.AwaitAgreement()
			}
			logQuantiles(t, tc.name, gaps)
			t.Logf("%d leaders were replaced without a timeout", withoutTimeout())
			if tooManyTimeouts() {
				t.Errorf("of %d leaders that were killed only %d were replaced without a timeout",
					len(gaps), withoutTimeout())
			}
		})
	}
}

// failover signals the leader, measures the write outage, and restarts the node.
func (c *cluster) failover(w *writers, signal syscall.Signal) time.Duration {
	c.T.Helper()
	leader := c.Leader()
	steady := time.Now()
	c.Eventually("writes succeed", func(context.Context) bool { return w.successes(steady) > 100 })
	began := time.Now()
	c.Signal(leader, signal)
	<-c.Run(leader).Done()
	c.Eventually("writes succeed again", func(context.Context) bool {
		// Count only the second half of the time since the signal, so that the old leader's last writes do not count.
		return time.Since(began) > time.Second && w.successes(began.Add(time.Since(began)/2)) > 100
	})
	gap := w.gap(began)
	c.Start(leader)
	return gap
}

// logQuantiles logs the quantiles of gaps.
func logQuantiles(t *testing.T, name string, gaps []time.Duration) {
	t.Helper()
	slices.Sort(gaps)
	at := func(q float64) time.Duration {
		return gaps[min(len(gaps)-1, int(q*float64(len(gaps))))].Round(100 * time.Microsecond)
	}
	t.Logf("%s: write outage over %d runs: median %v, p90 %v, max %v", name, len(gaps), at(0.5), at(0.9), at(1))
}
