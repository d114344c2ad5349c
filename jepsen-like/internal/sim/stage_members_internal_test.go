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

// foundedBy has the first n nodes found the cluster, and the others ask to join it.
func foundedBy(n int) func(*Cluster) {
	return func(c *Cluster) {
		for i, m := range c.machines {
			m.config.Cluster = m.config.Cluster[:n]
			if i >= n {
				m.config.Cluster, m.config.Join = nil, []string{peerAddr(0)}
			}
		}
	}
}

// call gives a new client of the endpoints, or of all nodes, some seconds for a call.
func (s *stage) call(do func(context.Context, *client.Client) error, endpoints ...string) error {
	c, err := s.Client(endpoints...)
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, cancel := within(5 * time.Second)
	defer cancel()
	return do(ctx, c)
}

// tryChange asks once for a change of the members.
func (s *stage) tryChange(action lease.MemberAction, i int, endpoints ...string) error {
	return s.call(func(ctx context.Context, c *client.Client) error {
		return c.ChangeMember(ctx, lease.MemberChange{Action: action, ID: nodeName(i)})
	}, endpoints...)
}

// change asks the nodes at the endpoints until they have made a change of the members.
func (s *stage) change(action lease.MemberAction, i int, endpoints ...string) {
	s.t.Helper()
	s.until(string(action)+" "+nodeName(i), func() bool {
		err := s.tryChange(action, i, endpoints...)
		if err != nil {
			time.Sleep(200 * time.Millisecond)
		}
		return err == nil
	})
}

// rejected asks once for a change of the members, which has to be refused for that problem.
func (s *stage) rejected(action lease.MemberAction, i int, problem string) {
	s.t.Helper()
	err := s.tryChange(action, i, apiAddr(s.leader()))
	if rejection, ok := errors.AsType[*lease.MemberError](err); !ok || !strings.Contains(rejection.Problem, problem) {
		s.caught("a change that is not refused", "%s %s: got %v, want %q", action, nodeName(i), err, problem)
	}
}

// status returns what node i says of the cluster.
func (s *stage) status(i int) (status client.Status) {
	s.t.Helper()
	s.until("the status of "+nodeName(i), func() bool {
		return s.call(func(ctx context.Context, c *client.Client) (err error) {
			status, err = c.Status(ctx)
			return err
		}, apiAddr(i)) == nil
	})
	return status
}

// hasVoters fails the scenario unless the leader has exactly these voters.
func (s *stage) hasVoters(want ...string) {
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

// restart kills node i, lets change alter its machine, starts it, and gives it the time to
// contact the others.
func (s *stage) restart(i int, change func(*nodeHost)) {
	_ = s.Kill(i)
	s.mu.Lock()
	change(s.machines[i])
	s.mu.Unlock()
	_ = s.Start(i)
	time.Sleep(3 * time.Second)
}

// endsAsRemoved starts node i on the directory that it had, and reports whether it ends as a node
// that was removed.
func (s *stage) endsAsRemoved(i int) bool {
	s.restart(i, func(m *nodeHost) { m.removed = false })
	time.Sleep(5 * time.Second)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.machines[i].removed
}
