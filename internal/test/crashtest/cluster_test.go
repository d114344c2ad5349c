package crashtest_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/proctest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

var binaries proctest.Binaries

// nodeEnv turns the test binary into a node whose disk hangs on SIGUSR1 and fails on SIGUSR2.
const nodeEnv = "CRASHTEST_NODE"

func TestMain(m *testing.M) {
	if os.Getenv(nodeEnv) != "" {
		os.Exit(serveFaulty(os.Args[1:]))
	}
	if spec := os.Getenv(floodEnv); spec != "" {
		os.Exit(runFlood(spec))
	}
	proctest.DefaultSignals()
	code := m.Run()
	_ = binaries.Remove()
	os.Exit(code)
}

// cluster is a cluster of processes under test.
type cluster struct{ *clustertest.Cluster }

// newCluster returns an unstarted cluster.
func newCluster(t *testing.T, n int) *cluster {
	t.Helper()
	return &cluster{clustertest.New(t, binaries.Leasenode(t), n)}
}

// startCluster returns a cluster that serves.
func startCluster(t *testing.T, n int) *cluster {
	t.Helper()
	c := newCluster(t, n)
	c.StartAll()
	c.AwaitServing()
	c.AwaitAgreement() // a quorum can serve before the last node has stored its membership
	return c
}

func tail(s string, n int) string { return s[max(0, len(s)-n):] }

// load runs concurrent clients and records their acknowledged grants.
type load struct {
	t    *testing.T
	stop context.CancelFunc
	done sync.WaitGroup

	// granted gets a signal, never more than one pending, after each grant.
	granted chan struct{}

	mu    sync.Mutex
	acked map[string]lease.Record // the latest acknowledged grant of each key
}

// startLoad acquires keys until it is stopped. Workers hold new keys, and contend for one that they release.
func (c *cluster) startLoad(name string, workers int) *load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{t: c.T, stop: cancel, acked: map[string]lease.Record{}, granted: make(chan struct{}, 1)}
	client := c.Dial()
	for w := range workers {
		l.done.Go(func() {
			owner := fmt.Sprintf("%s-%d", name, w)
			// leave CPU time for the nodes
			pace := time.NewTicker(testsize.Pick(15*time.Millisecond, 50*time.Millisecond))
			defer pace.Stop()
			for n := 0; ctx.Err() == nil; n++ {
				<-pace.C
				key := fmt.Sprintf("%s/%d/%d", name, w, n)
				if n%4 == 0 {
					key = fmt.Sprintf("%s/contended", name)
				}
				l.acquire(ctx, client, lease.AcquireRequest{Key: key, Owner: owner, TTL: time.Hour})
			}
		})
	}
	return l
}

// acquire records a grant, and releases the contended key again. Errors that contention or a crash
// can cause are expected; any other fails the test.
func (l *load) acquire(ctx context.Context, client *client.Client, req lease.AcquireRequest) {
	call, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	result, err := client.Acquire(call, req)
	_, held := errors.AsType[*lease.HeldError](err)
	_, lost := errors.AsType[*lease.LostError](err)
	switch {
	case err == nil:
		l.record(result.Record)
		if strings.HasSuffix(req.Key, "contended") {
			_, _ = client.Release(call, lease.ReleaseRequest{
				Key:   req.Key,
				Owner: req.Owner,
				Epoch: result.Record.Epoch,
			})
		}
	case !held && !lost && !errors.Is(err, lease.ErrOutcomeUnknown) && !errors.Is(err, lease.ErrUnavailable):
		l.t.Errorf("acquire %q: %v", req.Key, err)
	}
}

func (l *load) record(r lease.Record) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if r.Epoch > l.acked[r.Key].Epoch {
		l.acked[r.Key] = r
	}
	select {
	case l.granted <- struct{}{}:
	default:
	}
}

// waitFor waits until n keys have been granted.
func (l *load) waitFor(n int) {
	l.t.Helper()
	deadline := time.After(90 * time.Second)
	for {
		l.mu.Lock()
		have := len(l.acked)
		l.mu.Unlock()
		if have >= n {
			return
		}
		select {
		case <-l.granted:
		case <-deadline:
			l.t.Fatalf("%d grants in 90 s, want %d", have, n)
		}
	}
}

// end stops the load and returns the latest acknowledged grant of each key.
func (l *load) end() map[string]lease.Record {
	l.stop()
	l.done.Wait()
	return l.acked
}

// checkDurable fails the test for each acknowledged grant that was lost.
func (c *cluster) checkDurable(acked map[string]lease.Record) {
	c.T.Helper()
	client := c.Dial()
	for key, want := range acked {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		result, err := client.Get(ctx, lease.GetRequest{Key: key})
		cancel()
		got := result.Record
		// A higher epoch is fine: it is a later grant whose response did not arrive.
		if err != nil || got.Epoch < want.Epoch || got.Epoch == want.Epoch && got.Owner != want.Owner {
			c.T.Errorf("%q was granted to %q at epoch %d, and is now %q at epoch %d, %v",
				key, want.Owner, want.Epoch, got.Owner, got.Epoch, err)
		}
	}
}
