package sim

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// initialMembers bootstraps the cluster with the first n nodes. The others request to join.
func initialMembers(n int) func(*Cluster) {
	return func(c *Cluster) {
		for i, m := range c.machines {
			m.config.Cluster = m.config.Cluster[:n]
			if i >= n {
				m.config.Cluster, m.config.Join = nil, []string{peerAddr(0)}
			}
		}
	}
}

// call runs do with a timeout and a new client of the endpoints, which default to all nodes.
func (s *scenario) call(do func(context.Context, *client.Client) error, endpoints ...string) error {
	c, err := s.Client(endpoints...)
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := withTimeout(5 * time.Second)
	defer cancel()
	return do(ctx, c)
}

// tryChange requests a membership change once.
func (s *scenario) tryChange(action lease.MemberAction, i int, endpoints ...string) error {
	return s.call(func(ctx context.Context, c *client.Client) error {
		return c.ChangeMember(ctx, lease.MemberChange{Action: action, ID: nodeName(i)})
	}, endpoints...)
}

// change retries a membership change until it succeeds.
func (s *scenario) change(action lease.MemberAction, i int, endpoints ...string) {
	s.t.Helper()
	s.until(string(action)+" "+nodeName(i), func() bool {
		err := s.tryChange(action, i, endpoints...)
		if err != nil {
			time.Sleep(200 * time.Millisecond)
		}
		return err == nil
	})
}

// rejected checks that a membership change is rejected with the given problem.
func (s *scenario) rejected(action lease.MemberAction, i int, problem string) {
	s.t.Helper()
	err := s.tryChange(action, i, apiAddr(s.leader()))
	if rejection, ok := errors.AsType[*lease.MemberError](err); !ok || !strings.Contains(rejection.Problem, problem) {
		s.caught("an invalid membership change", "%s %s: got %v, want %q", action, nodeName(i), err, problem)
	}
}

// status returns the cluster status from node i.
func (s *scenario) status(i int) (status client.Status) {
	s.t.Helper()
	s.until("the status of "+nodeName(i), func() bool {
		return s.call(func(ctx context.Context, c *client.Client) (err error) {
			status, err = c.Status(ctx)
			return err
		}, apiAddr(i)) == nil
	})
	return status
}

// checkVoters fails the scenario unless the leader has exactly these voters.
func (s *scenario) checkVoters(want ...string) {
	s.t.Helper()
	var got []string
	for _, m := range s.status(s.leader()).Members {
		if m.Role != "learner" {
			got = append(got, m.ID)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		s.t.Errorf("the voters are %v, want %v", got, want)
	}
}

// restart kills node i, applies change, restarts it, and waits for it to contact its peers.
func (s *scenario) restart(i int, change func(*nodeHost)) {
	_ = s.Kill(i)
	s.mu.Lock()
	change(s.machines[i])
	s.mu.Unlock()
	_ = s.Start(i)
	time.Sleep(3 * time.Second)
}

// exitsAsRemoved restarts node i on its old directory, and reports whether it exits because it was removed.
func (s *scenario) exitsAsRemoved(i int) bool {
	s.restart(i, func(m *nodeHost) { m.removed = false })
	time.Sleep(5 * time.Second)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.machines[i].removed
}
