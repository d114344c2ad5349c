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

// run serves a single tenant, whose key comes from the harness, and writes to it until SIGTERM.
func run(clock lease.Clock) error {
	writing, stopWriting := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stopWriting()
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
	w := newWriter("http://" + listener.Addr().String())
	serving, stopServing := context.WithCancel(context.Background())
	go func() {
		defer stopServing()
		w.run(writing)
	}()
	err = service.Run(serving, listener, service.Config{
		Cluster: cluster, Bucket: bucket, Holder: holder.Config{Owner: owner, TTL: 2 * time.Second, Clock: clock, OnChange: w.onChange},
		Dir: filepath.Join(dir, owner), Key: func(string) string { return os.Getenv("LEASENODE_KEY") },
	})
	stopWriting()
	<-serving.Done()
	return errors.Join(err, w.lines.Err())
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
