package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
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

// replica is the process of a replica.
type replica struct {
	url   string
	cmd   *exec.Cmd
	stdin io.Closer // it stops when this is closed
}

// startReplica returns when the replica serves.
func startReplica() (*replica, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	r := &replica{cmd: exec.Command(self, append(os.Args[1:], "--replica")...)}
	r.cmd.Stderr = os.Stderr
	r.stdin, err = r.cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := r.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := r.cmd.Start(); err != nil {
		return nil, err
	}
	url, err := bufio.NewReader(stdout).ReadString('\n')
	if err != nil {
		return nil, errors.Join(errors.New("replica did not print its URL"), err, r.stop())
	}
	r.url = strings.TrimSpace(url)
	return r, nil
}

// stop shuts the replica down gracefully.
func (r *replica) stop() error { return errors.Join(r.stdin.Close(), r.cmd.Wait()) }

const (
	ttl = time.Second
	// stopTime is long enough for another replica to get the lease.
	stopTime = 2 * ttl
)

// disrupt pauses the process three times for longer than the TTL, and then kills it. If ctx is done
// first, it leaves the process running and returns false.
func (r *replica) disrupt(ctx context.Context) (killed bool) {
	for range 3 {
		wait(ctx, time.Duration(rand.Int64N(int64(4*time.Second))))
		_ = r.cmd.Process.Signal(syscall.SIGSTOP)
		wait(ctx, stopTime)
		_ = r.cmd.Process.Signal(syscall.SIGCONT)
	}
	if ctx.Err() != nil {
		return false
	}
	_ = r.cmd.Process.Kill()
	_ = r.cmd.Wait() // reports the kill
	return true
}

func wait(ctx context.Context, d time.Duration) {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
}

// serve runs a replica with a single tenant, whose key comes from the harness.
func serve(missesPauses bool) error {
	signal.Ignore(os.Interrupt, syscall.SIGTERM) // the harness signals all processes, but this one must exit last
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel()
	}()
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
	config := holder.Config{Owner: owner, TTL: ttl}
	if missesPauses {
		config.Clock = &blindClock{Clock: holder.NewClock()}
	}
	fmt.Printf("http://%s\n", listener.Addr())
	return service.Run(ctx, listener, service.Config{
		Cluster: cluster, Bucket: bucket, Holder: config,
		Locate: func(string) (service.Location, error) {
			return service.Location{Key: os.Getenv("LEASENODE_KEY"), Dir: filepath.Join(dir, owner)}, nil
		},
	})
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
