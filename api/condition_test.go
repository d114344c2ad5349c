package api_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api"
)

// distantConn fails the calls that do not allow for its round trip.
type distantConn struct {
	grpc.ClientConnInterface
	roundTrip time.Duration
}

func (c distantConn) Invoke(ctx context.Context, method string, req, resp any, options ...grpc.CallOption) error {
	if deadline, _ := ctx.Deadline(); time.Until(deadline) < c.roundTrip {
		return context.DeadlineExceeded
	}
	return c.ClientConnInterface.Invoke(ctx, method, req, resp, options...)
}

// A round trip to the leader takes longer than the minimum timeout of 500 ms. The follower must adapt its timeouts and
// become ready. Its status must name the slow link and disk, and the shortest TTL that is safe on such a cluster:
//
//	one call                       two commits of 3 s and a failover of 2 s   8 s
//	an acquire and a renewal       two calls                                  16 s
//	a TTL whose deadline is then   16 s is 4/5 of it                          20 s
//	the safe TTL                   the next multiple of 100 ms                20.1 s
func TestSlowClusterIsReadyAndReportsCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const roundTrip = 1500 * time.Millisecond
		leader := startLeader(t)
		follower := startWith(t, "n2", func(f *fakeNode, n *api.Config) {
			f.leader = api.Leader{ID: "n1"}
			f.peers["n1"] = distantConn{leader.peer, roundTrip}
			n.Condition = func() api.Condition {
				return api.Condition{
					WriteLatency:  time.Second,
					CommitLatency: 3 * time.Second,
					Failover:      2 * time.Second,
					RoundTrips:    map[string]time.Duration{"n1": roundTrip},
				}
			}
		})
		awaitReady(t, follower)
		s := clusterStatus(t, follower)
		bothHealthy := s.GetMembers()[0].GetHealthy() && s.GetMembers()[1].GetHealthy()
		if !bothHealthy || s.GetCommitLatencyMs() != 3000 || s.GetSafeTtlMs() != 20_100 {
			t.Errorf("Status = %v, want n1 and n2 healthy, commit latency 3000 ms and safe TTL 20100 ms", s)
		}
		want := []string{"link between n1 and n2: a round trip takes 1500 ms", "disk of n2: a log write takes 1000 ms"}
		if !slices.Equal(s.GetSlow(), want) {
			t.Errorf("got %q, want %q", s.GetSlow(), want)
		}
	})
}
