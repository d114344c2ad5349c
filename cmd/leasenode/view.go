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

// statusTimeout limits how long the other endpoints have to answer when the first node knows
// no leader that serves. The time that the first node took is added, for slow networks.
const statusTimeout = 2 * time.Second

// view is the cluster as one node sees it.
type view struct {
	client.Status
	// from is the endpoint that answered, "" if it is unknown.
	from string
}

// hasLeader reports whether the named leader reports itself as healthy. One that was just
// elected, or has just ended, does not.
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

// askCluster asks the first node that answers. If that knows no leader that serves, it may be
// cut off from the others: then askCluster asks all endpoints at once, and prefers a node that
// knows one.
func (a *app) askCluster(ctx context.Context, c clusterClient) (view, error) {
	began := time.Now()
	status, err := c.Status(ctx)
	first := view{Status: status}
	if err != nil || first.hasLeader() {
		return first, err
	}
	ctx, cancel := context.WithTimeout(ctx, statusTimeout+time.Since(began))
	defer cancel()
	// Buffered for all answers, since nothing receives before the last.
	results := make(chan view, len(a.endpoints))
	var asking sync.WaitGroup
	for _, endpoint := range a.endpoints {
		asking.Go(func() {
			status, err := a.askEndpoint(ctx, endpoint)
			if err != nil {
				return
			}
			v := view{status, endpoint}
			if v.hasLeader() {
				cancel()
			}
			results <- v
		})
	}
	asking.Wait()
	close(results)
	for v := range results {
		if v.hasLeader() {
			return v, nil
		}
		if first.from == "" && !awaitsInit(first.Status) {
			first = v
		}
		first.addAddresses(v)
	}
	return first, nil
}

// addAddresses adds the API address of the node that other is from. During the founding, a
// node knows only its own.
func (v *view) addAddresses(other view) {
	if !awaitsInit(v.Status) || !awaitsInit(other.Status) {
		return
	}
	for _, m := range other.Members {
		i := slices.IndexFunc(v.Members, func(o client.Member) bool { return o.ID == m.ID })
		if i >= 0 && m.APIAddr != "" {
			v.Members[i].APIAddr = m.APIAddr
		}
	}
}

func (a *app) askEndpoint(ctx context.Context, endpoint string) (client.Status, error) {
	c, err := a.connect([]string{endpoint})
	if err != nil {
		return client.Status{}, err
	}
	defer func() { _ = c.Close() }() // an error changes nothing about the answer
	return c.Status(ctx)
}

func healthyMembers(s client.Status) int {
	n := 0
	for _, m := range s.Members {
		if m.Healthy {
			n++
		}
	}
	return n
}

// hasAnswered reports whether the member answered the node that was asked: only then does
// that know its address.
func hasAnswered(m client.Member) bool { return m.Healthy || m.APIAddr != "" }

// healthText says whether m is healthy, and if not, why. Without a leader, that is the
// reason: no node can catch up then.
func healthText(s client.Status, m client.Member) string {
	switch {
	case m.Healthy:
		return "yes"
	case awaitsInit(s) && (hasAnswered(m) || !slices.Contains(s.MissingPeers, m.ID)):
		return "bootstrapping"
	case awaitsInit(s):
		return "awaited"
	case !hasAnswered(m):
		return "down"
	case m.Problem != "":
		summary, _, _ := strings.Cut(m.Problem, ":")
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
		rows = append(rows, []string{"latency", fmt.Sprintf("a commit takes %s; the shortest safe ttl is %s", length(s.CommitLatency), length(s.SafeTTL))})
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
