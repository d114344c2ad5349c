package api_test

import (
	"context"
	"testing"
	"testing/synctest"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

// hang has n's mutations and reads wait until their calls end, and returns what tells of
// each that has begun.
func hang(n *running) <-chan struct{} {
	begun := make(chan struct{}, 100)
	n.locked(func() {
		n.propose = func(ctx context.Context, ms []lease.Mutation) ([]lease.Outcome, error) {
			begun <- struct{}{}
			<-ctx.Done()
			return nil, lease.ErrOutcomeUnknown
		}
		n.confirm = func(ctx context.Context) error {
			begun <- struct{}{}
			<-ctx.Done()
			return lease.ErrUnavailable
		}
	})
	return begun
}

// seconds returns how many calls of method leasenode_request_seconds has the time of.
func seconds(t *testing.T, n *running, method string) uint64 {
	t.Helper()
	families, err := n.registry.Gather()
	if err != nil {
		t.Fatal(err)
	}
	for _, family := range families {
		for _, m := range family.GetMetric() {
			if family.GetName() == "leasenode_request_seconds" && m.GetLabel()[0].GetValue() == method {
				return m.GetHistogram().GetSampleCount()
			}
		}
	}
	return 0
}

// A call that its client gives up is counted as that, and its time is none of an answer;
// one that runs out of time was not served. Unary and on a call stream, at the leader and
// through a follower.
func TestGivenUpIsNotUnserved(t *testing.T) {
	bubble.Test(t, testGivenUpIsNotUnserved)
}

func testGivenUpIsNotUnserved(t *testing.T) {
	leader, follower := startPairInBubble(t)
	begun := hang(leader)
	for name, n := range map[string]*running{"leader": leader, "follower": follower} {
		for way, conn := range map[string]grpc.ClientConnInterface{"unary": n.public, "on a stream": n.streamed(t, n.public)} {
			client := leasepb.NewLeaseServiceClient(conn)
			for method, call := range map[string]struct {
				unserved string
				do       func(ctx context.Context) error
			}{
				"LeaseService/Renew": {"OUTCOME_UNKNOWN", func(ctx context.Context) error { _, err := client.Renew(ctx, renewal("k")); return err }},
				"LeaseService/Get": {"UNAVAILABLE", func(ctx context.Context) error {
					_, err := client.Get(ctx, &leasepb.GetRequest{Key: []byte("k")})
					return err
				}},
			} {
				given, unserved, timed := counted(t, n, method, "Canceled"), counted(t, n, method, call.unserved), seconds(t, n, method)
				ctx, cancel := context.WithCancel(within(t))
				go func() {
					<-begun
					cancel()
				}()
				if err := call.do(ctx); err == nil {
					t.Errorf("%s %s %s: no error", name, method, way)
				}
				synctest.Wait()
				if got := counted(t, n, method, "Canceled"); got != given+1 {
					t.Errorf("%s %s %s, given up: %v more are canceled", name, method, way, got-given)
				}
				if got := counted(t, n, method, call.unserved); got != unserved || seconds(t, n, method) != timed {
					t.Errorf("%s %s %s, given up: %v more are not served, and %d more have a time", name, method, way, got-unserved, seconds(t, n, method)-timed)
				}
				if err := call.do(within(t)); err == nil {
					t.Errorf("%s %s %s, out of time: no error", name, method, way)
				}
				await(t, "begun", begun, 1)
				synctest.Wait()
				if got := counted(t, n, method, call.unserved); got != unserved+1 {
					t.Errorf("%s %s %s, out of time: %v more are not served", name, method, way, got-unserved)
				}
			}
		}
	}
	for _, n := range []*running{leader, follower} {
		if got := counted(t, n, "CallStreamService/Stream", "Internal"); got != 0 {
			t.Errorf("%v streams are faults", got)
		}
	}
}
