// Command workload tests the service under the chaos harness; see README.md. It runs a replica, and
// writes notes to it.
//
// The database numbers notes consecutively. If an acknowledged note is lost, or two replicas write
// concurrently, the harness detects a duplicate number.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/examples/tenants/service"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/holder/statestore"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
	"github.com/leasenode/leasenode/lease"
)

func main() {
	missesPauses := flag.Bool("misses-pauses", false, "break the lease check by using a clock that ignores process pauses")
	flag.Parse()
	clock := holder.NewClock()
	if *missesPauses {
		clock = &blindClock{Clock: clock}
	}
	if err := run(clock); err != nil {
		fmt.Fprintln(os.Stderr, "workload:", err)
		os.Exit(1)
	}
}

// tenants is high enough that balancing moves some to a replica that has lost its own.
const tenants = 6

func leaseKey(user string) string { return "notes/" + user }

// run serves the tenants, and writes to them until SIGTERM.
func run(clock lease.Clock) error {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	cluster, err := client.Dial(strings.Split(os.Getenv("LEASENODE_ENDPOINTS"), ","))
	if err != nil {
		return err
	}
	defer cluster.Close()
	dir, owner := os.Getenv("LEASENODE_RESOURCE"), os.Getenv("LEASENODE_HOLDER")
	if err := os.MkdirAll(filepath.Join(dir, "bucket"), 0o700); err != nil {
		return err
	}
	bucket, err := statestore.OpenDirectory(filepath.Join(dir, "bucket"))
	if err != nil {
		return err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	lines, writers := reporter.New(os.Stdout), map[string]*writer{}
	var reading sync.WaitGroup
	for i := range tenants {
		w := newWriter(lines, listener.Addr(), fmt.Sprint("user", i))
		writers[w.key] = w
		reading.Go(func() { w.readLoop(ctx) })
	}
	err = service.Run(ctx, listener, service.Config{
		Cluster: cluster, Bucket: bucket, Holder: holder.Config{Owner: owner, TTL: 2 * time.Second, Clock: clock},
		Dir: filepath.Join(dir, owner), Key: leaseKey,
		Work: func(ctx context.Context, l *holder.Lease) { writers[l.Key()].own(ctx, l) },
	})
	stop()
	reading.Wait()
	return errors.Join(err, lines.Err())
}

// blindClock ignores process pauses, so a lease that expired during one appears held until the
// cluster reports otherwise.
type blindClock struct {
	lease.Clock
	mu         sync.Mutex
	last, seen time.Duration
}

// maxStep limits how far the clock advances between two readings.
const maxStep = 50 * time.Millisecond

// Monotonic implements [lease.Clock].
func (c *blindClock) Monotonic() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.Clock.Monotonic()
	c.seen += min(now-c.last, maxStep)
	c.last = now
	return c.seen
}
