package crashtest_test

import (
	"context"
	"crypto/rand"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
)

const (
	// floodEnv has this test program be a client that floods a cluster. It has the API and the peer
	// addresses of the nodes, and how many connections to make to each.
	floodEnv = "CRASHTEST_FLOOD"
	// floodAddr is the address of that client, which nobody else has.
	floodAddr = "127.0.0.66"
)

var floodHolders = flag.Int("flood", 0, "how many holders to have beside a flood; 0 for no flood")

// flooder does to nodes as much as one client can, without a pause.
type flooder struct {
	dialer      net.Dialer
	connections int
}

// runFlood floods the nodes of targets until it is killed.
func runFlood(targets string) int {
	f := &flooder{dialer: net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(floodAddr)}}}
	var apis, peers string
	if _, err := fmt.Sscan(targets, &apis, &peers, &f.connections); err != nil {
		fmt.Fprintln(os.Stderr, err)
		return 1
	}
	for addr := range strings.SplitSeq(apis, ",") {
		for range 8 {
			if err := f.call(addr); err != nil {
				fmt.Fprintln(os.Stderr, err)
				return 1
			}
		}
	}
	for addr := range strings.SplitSeq(apis+","+peers, ",") {
		f.connect(addr)
	}
	select {}
}

// connect makes more connections to addr than it may have, says nothing on them, and makes those
// again that are closed.
func (f *flooder) connect(addr string) {
	for range f.connections {
		go func() {
			for {
				conn, err := f.dialer.Dial("tcp", addr)
				if err != nil {
					time.Sleep(10 * time.Millisecond) // this side has run out of something
					continue
				}
				_, _ = conn.Read(make([]byte, 1))
				_ = conn.Close()
			}
		}()
	}
}

// call has a thousand calls in progress on one connection.
func (f *flooder) call(addr string) error {
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDefaultCallOptions(grpc.WaitForReady(true)),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: backoff.DefaultConfig, MinConnectTimeout: time.Minute}),
		grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			return f.dialer.DialContext(ctx, "tcp", addr)
		}))
	if err != nil {
		return err
	}
	ctx, stub := context.Background(), leasepb.NewLeaseServiceClient(conn)
	for _, kind := range []struct {
		times int
		call  func()
	}{
		{200, func() { _, _ = stub.List(ctx, &leasepb.ListRequest{PageSize: 1000}) }},
		{100, func() { _, _ = stub.History(ctx, &leasepb.HistoryRequest{PageSize: 1000}) }},
		{200, func() {
			stream, err := stub.Watch(ctx, &leasepb.WatchRequest{Sync: true})
			for err == nil {
				_, err = stream.Recv()
			}
		}},
		{500, func() {
			_, _ = stub.Acquire(ctx, &leasepb.AcquireRequest{Key: []byte("flood/" + rand.Text()[:3]), Owner: []byte("flood"), TtlMs: 100})
		}},
	} {
		for range kind.times {
			go func() {
				for {
					kind.call()
				}
			}()
		}
	}
	return nil
}

// startFlood floods all nodes until stop is called, with so many connections to each port.
func (c *cluster) startFlood(connections int) (stop func()) {
	c.T.Helper()
	var peers []string
	for _, n := range c.Nodes {
		peers = append(peers, n.PeerAddr)
	}
	// It stands for another machine, and so gets what the nodes leave of this one. It cannot lower
	// its priority itself: on Linux that affects one thread.
	cmd := exec.Command("nice", os.Args[0])
	cmd.Env = append(os.Environ(), fmt.Sprintf("%s=%s %s %d", floodEnv, strings.Join(c.Endpoints(), ","), strings.Join(peers, ","), connections))
	cmd.Stderr = os.Stderr
	if err := cmd.Start(); err != nil {
		c.T.Fatal(err)
	}
	stop = sync.OnceFunc(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
	c.T.Cleanup(stop)
	return stop
}

// metric returns the sum of a metric of a node over all labels.
func metric(t *testing.T, httpAddr, name string) (sum float64) {
	t.Helper()
	resp, err := http.Get("http://" + httpAddr + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(body)) {
		var value float64
		if labels, found := strings.CutPrefix(line, name); found {
			if _, err := fmt.Sscan(labels[strings.LastIndex(labels, " "):], &value); err != nil {
				t.Fatal(err)
			}
			sum += value
		}
	}
	return sum
}

// held is the leases of many holders, each with a client of its own.
type held []*holder.Holder

func (c *cluster) hold(n int) held {
	c.T.Helper()
	all := make(held, n)
	var started sync.WaitGroup
	starting := make(chan struct{}, 10) // so that they do not fence each other
	for i := range all {
		store, err := client.Dial(c.Endpoints())
		if err != nil {
			c.T.Fatal(err)
		}
		c.T.Cleanup(func() { _ = store.Close() })
		if all[i], err = holder.New(store, holder.Config{Owner: fmt.Sprint("replica-", i), TTL: 3 * time.Second}); err != nil {
			c.T.Fatal(err)
		}
		c.T.Cleanup(all[i].Close)
		starting <- struct{}{}
		started.Go(func() {
			defer func() { <-starting }()
			if _, err := all[i].Await(c.T.Context(), fmt.Sprint("held/", i)); err != nil {
				c.T.Error(err)
			}
		})
	}
	started.Wait()
	return all
}

// stats returns the sums over all holders.
func (h held) stats() (sum holder.Stats) {
	for _, one := range h {
		s := one.Stats()
		sum.Renewed, sum.Failed, sum.Fenced, sum.Lost = sum.Renewed+s.Renewed, sum.Failed+s.Failed, sum.Fenced+s.Fenced, sum.Lost+s.Lost
	}
	return sum
}

// awaitRenewals waits until each lease was renewed so often, which is once a second, or one is
// lost, and returns what has happened meanwhile.
func (c *cluster) awaitRenewals(h held, times int) holder.Stats {
	c.T.Helper()
	before := h.stats()
	c.Eventually("the leases are renewed", func(context.Context) bool {
		s := h.stats()
		return s.Lost > before.Lost || s.Renewed-before.Renewed >= uint64(len(h)*times)
	})
	after := h.stats()
	return holder.Stats{Renewed: after.Renewed - before.Renewed, Failed: after.Failed - before.Failed, Fenced: after.Fenced - before.Fenced, Lost: after.Lost - before.Lost}
}

// busyPressure is the share of time, in percent, in which somebody waits for a processor of a machine
// on which short leases end by themselves.
const busyPressure = 50

// pressure returns that share of the last ten seconds; 0 if the system does not tell.
func pressure(t *testing.T) (percent float64) {
	t.Helper()
	text, err := os.ReadFile("/proc/pressure/cpu")
	if err != nil {
		return 0
	}
	if _, err := fmt.Sscanf(string(text), "some avg10=%f", &percent); err != nil {
		t.Fatal(err)
	}
	return percent
}

// TestAFloodLeavesTheRenewalsOfOthersTheirShare has one client flood all nodes with calls and
// connections, next to holders whose leases are short. None is lost. On a machine that is busy with
// other work, a loss shows nothing: then the test is skipped.
func TestAFloodLeavesTheRenewalsOfOthersTheirShare(t *testing.T) {
	if *floodHolders == 0 {
		t.Skip("a flood takes all processors from other tests: make test-flood runs it by itself")
	}
	own, err := net.Listen("tcp", floodAddr+":0")
	if err != nil {
		t.Skipf("skipped: only Linux has all of 127.0.0.0/8 without being told: %v", err)
	}
	_ = own.Close()
	c := newCluster(t, 3)
	https := c.probing()
	connections := max(300, 5**floodHolders) // enough for all holders, whose address is one
	c.Flags = func(int) []string { return []string{"--client-connections", fmt.Sprint(connections)} }
	c.StartAll()
	c.AwaitServing()
	holders := c.hold(*floodHolders)
	before, busy := c.awaitRenewals(holders, 3), pressure(t) > busyPressure
	stop := c.startFlood(connections)
	for _, sign := range []string{"leasenode_throttled_calls", "leasenode_connections_refused_total"} {
		for i, addr := range https {
			c.Eventually(c.Nodes[i].ID+" is flooded: "+sign, func(context.Context) bool { return metric(t, addr, sign) > 0 })
		}
	}
	flooded := c.awaitRenewals(holders, max(3, *floodHolders/25))
	stop()
	after := c.awaitRenewals(holders, 3)
	t.Logf("busy without the flood: %v; before %+v, in the flood %+v, after it %+v", busy, before, flooded, after)
	switch lost := holders.stats().Lost; {
	case lost > 0 && (busy || before.Failed+after.Failed > 0):
		t.Skipf("nothing is shown: %d of %d leases were lost on a machine that is too busy without the flood", lost, len(holders))
	case lost > 0:
		t.Errorf("%d of %d leases were lost", lost, len(holders))
	}
}
