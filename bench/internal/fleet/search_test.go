package fleet

import (
	"context"
	"errors"
	"flag"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/bench/internal/suite"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/test/memdir"
)

// Each search begins with 100 replicas. The cluster fits fleets up to capacity, and the load generator up to
// generator.
func TestSearchFindsTheLargestFleet(t *testing.T) {
	for _, c := range []struct {
		capacity, generator int
		wantSizes           []int
		want                string // in the report
	}{
		{200, 999, []int{100, 140, 196, 274}, "| **196** | 274 replicas: fenced |"},
		{60, 999, []int{100, 71, 50}, "| **50** | 71 replicas: fenced |"},
		{999, 150, []int{100, 140, 196}, "| **at least 140** | 196 replicas: **void**: the load generator was short"},
		// A fence in a void step shows nothing about the cluster.
		{150, 150, []int{100, 140, 196}, "| **at least 140** | 196 replicas: **void**"},
		{999, 50, []int{100}, "| **unknown** | 100 replicas: **void**"},
		{0, 999, []int{100, 71, 50, 35, 25, 17, 12, 8, 5, 3, 2, 1}, "| **fewer than 1** |"},
	} {
		s := search{timing: proxyTiming(), system: leasenode}
		var sizes []int
		for size := 100; size > 0; size = s.next() {
			sizes = append(sizes, size)
			one := step{replicas: size}
			if size > c.capacity {
				one.failure = errFenced
			}
			if size > c.generator {
				one.lag.worst = time.Second
			}
			s.steps = append(s.steps, one)
		}
		if text := new(Suite).searchTables([]search{s}); !slices.Equal(sizes, c.wantSizes) || !strings.Contains(text, c.want) {
			t.Errorf("%+v: tried %v, and reported\n%s", c, sizes, text)
		}
	}
}

// A proxy's renewal may take 2.45 s.
func TestLagOfAFifthOfARenewalIsVoid(t *testing.T) {
	var meter lagMeter
	meter.observe(491 * time.Millisecond)
	meter.observe(time.Millisecond)
	if l := meter.take(proxyTiming()); !l.void() {
		t.Errorf("%+v is not void", l)
	}
	meter.observe(490 * time.Millisecond)
	if l := meter.take(proxyTiming()); l.void() {
		t.Errorf("%+v is void", l)
	}
}

func TestFleetThatIsNotAdmittedDoesNotFit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &rig{Suite: &Suite{}, search: &search{timing: proxyTiming()}, replicas: make([]replica, 3)}
		r.fleet.held.Store(2)
		s := r.try(t.Context(), 3)
		if s.fits() || errors.Is(s.failure, errFenced) || !strings.Contains(s.outcome(), "not admitted") {
			t.Errorf("outcome = %q, want that the fleet was not admitted", s.outcome())
		}
	})
}

// slowEtcd responds to the first keepalive after a second, and to no other.
type slowEtcd struct {
	pb.LeaseClient
	grpc.ClientStream
	ctx  context.Context
	sent int
}

func (e *slowEtcd) LeaseKeepAlive(ctx context.Context, _ ...grpc.CallOption) (pb.Lease_LeaseKeepAliveClient, error) {
	e.ctx = ctx
	return e, nil
}

func (e *slowEtcd) Send(*pb.LeaseKeepAliveRequest) error {
	e.sent++
	return nil
}

func (e *slowEtcd) Recv() (*pb.LeaseKeepAliveResponse, error) {
	if e.sent > 1 {
		<-e.ctx.Done()
	}
	wakeup.Sleep(e.ctx, time.Second)
	return &pb.LeaseKeepAliveResponse{TTL: 4}, e.ctx.Err()
}

func TestEtcdReplicaFencesFromTheSend(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		e := &etcdReplica{fleet: &fleet{}, timing: proxyTiming()}
		began := time.Now()
		e.hold(t.Context(), &slowEtcd{}, etcdGrant{sent: began})
		const want = (350 + 2800) * time.Millisecond
		if got := time.Since(began); got != want || e.fleet.fences.Load() != 1 {
			t.Errorf("%d fences after %v, want 1 after %v", e.fleet.fences.Load(), got, want)
		}
	})
}

// A few replicas get through the failures of a real cluster. Without a CPU limit, that needs no root.
func TestSearches(t *testing.T) {
	if testing.Short() {
		t.Skip("starts clusters")
	}
	t.Parallel()
	for _, system := range []string{leasenode, etcdPerHolder} {
		t.Run(system, func(t *testing.T) {
			t.Parallel()
			c := &Suite{Dir: memdir.New(t), Leasenode: binaries.Leasenode(t), Progress: t.Output()}
			line := "--scenarios libraries --replicas 3 --node-cores 0 --search-timeout 0 --time-scale 0.01 --systems "
			if err := suite.Parse(c, &flag.FlagSet{}, strings.Fields(line+system)); err != nil {
				t.Fatal(err)
			}
			s := searchAll(t.Context(), c)[0]
			if s.err != nil || len(s.steps) != 1 || s.steps[0].failure != nil || s.rest == nil {
				t.Errorf("got %+v, want one step without a failure", s)
			}
		})
	}
}
