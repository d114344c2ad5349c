package main

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/leasenode/leasenode/holder/client"
)

// Each node reports the cluster's status as it sees it, and a node that is cut off sees little. This file finds
// the most useful of those views, for the status, member and kubernetes commands, and interprets it.
//
// awaitsInit(status) means that the node belongs to no cluster yet: "leasenode init" has not bootstrapped it.

// statusTimeout limits the queries to further nodes, once one has responded.
// The first node's response time is added, for slow networks.
const statusTimeout = 2 * time.Second

// view is the cluster as one node sees it.
type view struct {
	client.Status
	// from is the endpoint that responded, if known.
	from string
}

// hasLeader reports whether the leader is healthy. A newly elected or just stopped leader is not.
func (v view) hasLeader() bool { return v.Leader != "" && v.leader().Healthy }

// leader returns the member that the node names as the leader.
func (v view) leader() client.Member {
	for _, m := range v.Members {
		if m.ID == v.Leader {
			return m
		}
	}
	return client.Member{}
}

// queryCluster returns the view of the first node that responds. If it knows no healthy leader, it
// may be partitioned, so queryCluster tries all endpoints and prefers one that does.
func (a *app) queryCluster(ctx context.Context, c clusterClient) (view, error) {
	began := time.Now()
	status, err := c.Status(ctx)
	best := view{Status: status}
	if err != nil {
		return best, err
	}
	if best.hasLeader() {
		return best, nil
	}

	ctx, cancel := context.WithTimeout(ctx, statusTimeout+time.Since(began))
	defer cancel()
	for v := range a.queryAllEndpoints(ctx, cancel) {
		if v.hasLeader() {
			return v, nil
		}
		best.improveWith(v)
	}
	return best, nil
}

// queryAllEndpoints queries the endpoints concurrently, and returns their views in a closed channel, in the order of
// arrival. Once a view has a leader, the others are not needed, so it calls cancel.
func (a *app) queryAllEndpoints(ctx context.Context, cancel context.CancelFunc) <-chan view {
	results := make(chan view, len(a.endpoints))
	var queries sync.WaitGroup
	for _, endpoint := range a.endpoints {
		queries.Go(func() {
			status, err := a.queryEndpoint(ctx, endpoint)
			if err != nil {
				return
			}
			v := view{Status: status, from: endpoint}
			if v.hasLeader() {
				cancel()
			}
			results <- v
		})
	}
	queries.Wait()
	close(results)
	return results
}

// improveWith makes the best of two views without a leader.
func (v *view) improveWith(other view) {
	// Prefer a view whose endpoint is known, so that messages can name it. A view from before bootstrap is kept
	// regardless, and completed.
	if v.from == "" && !awaitsInit(v.Status) {
		*v = other
	}
	v.addAddresses(other)
}

// addAddresses copies the members' client addresses and priorities from other, if both views are from before bootstrap.
// At that time, a node knows only its own, so the other nodes would appear unreachable.
func (v *view) addAddresses(other view) {
	if !awaitsInit(v.Status) || !awaitsInit(other.Status) {
		return
	}
	for _, m := range other.Members {
		i := slices.IndexFunc(v.Members, func(o client.Member) bool { return o.ID == m.ID })
		if i >= 0 && m.APIAddr != "" {
			v.Members[i].APIAddr = m.APIAddr
			v.Members[i].Priority = m.Priority
		}
	}
}

func (a *app) queryEndpoint(ctx context.Context, endpoint string) (client.Status, error) {
	c, err := a.connect([]string{endpoint})
	if err != nil {
		return client.Status{}, err
	}
	defer func() { _ = c.Close() }() // does not affect the result
	return c.Status(ctx)
}

// voterCount counts the members that can form a quorum, which learners cannot.
type voterCount struct{ all, reachable, healthy int }

func countVoters(members []client.Member) voterCount {
	var count voterCount
	for _, m := range members {
		if m.Role == "learner" {
			continue
		}
		count.all++
		if isReachable(m) {
			count.reachable++
		}
		if m.Healthy {
			count.healthy++
		}
	}
	return count
}

// isReachable reports whether m has responded to the queried node. A status has a client address only for the members
// that have.
func isReachable(m client.Member) bool { return m.Healthy || m.APIAddr != "" }

// healthText returns "yes", or the reason why m is unhealthy.
func healthText(s client.Status, m client.Member) string {
	switch {
	case m.Healthy:
		return "yes"
	case awaitsInit(s) && (isReachable(m) || !slices.Contains(s.MissingPeers, m.ID)):
		return "bootstrapping"
	case awaitsInit(s):
		return "missing"
	case !isReachable(m):
		return "down"
	case m.Problem != "":
		summary, _, _ := strings.Cut(m.Problem, ":") // a problem reads "disk full: DETAILS"
		return summary
	case s.Leader != "" && s.Lagging(m):
		return "catching up"
	case s.Leader != "":
		return "not serving"
	default:
		return "no leader"
	}
}

// conditionRows returns the lines of a status about latency and faults.
func conditionRows(s client.Status) (rows [][]string) {
	if s.SafeTTL > 0 {
		text := fmt.Sprintf("a commit takes %s; renewals need a TTL of at least %s, and more to survive a failover",
			roundedDuration(s.CommitLatency), roundedDuration(s.SafeTTL))
		rows = append(rows, []string{"latency", text})
	}
	for _, part := range s.Slow {
		rows = append(rows, []string{"slow", part})
	}
	for _, m := range s.Members {
		if m.Problem != "" {
			rows = append(rows, []string{"problem", m.ID + ": " + m.Problem})
		}
	}
	return rows
}
