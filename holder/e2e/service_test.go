package e2e_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/reporter"
	"github.com/leasenode/leasenode/lease"
)

// service is three replicas that own tenants, as processes, and what they said.
type service struct {
	*cluster
	dir      string // of the resource
	replicas map[string]*tenantProcess
	started  int
	joined   sync.WaitGroup

	mu      sync.Mutex
	samples map[string][]sample // by key
	probes  []span              // calls of the cluster that were answered
	wrong   []string
}

// tenantProcess is one replica.
type tenantProcess struct {
	*process
	owner, member string
	ended         chan struct{} // closed when it has said its last
}

// span is between two moments on the clock that all processes share.
type span struct{ from, until time.Duration }

// sample is that an owner's Check has said, at some moment of the span, that the lease of that
// epoch is held.
type sample struct {
	span
	owner string
	epoch uint64
}

// startService runs a cluster and three replicas, and returns when each tenant has an owner.
func startService(t *testing.T) *service {
	t.Helper()
	s := &service{cluster: startCluster(t), dir: t.TempDir(), replicas: map[string]*tenantProcess{}, samples: map[string][]sample{}}
	ctx, cancel := context.WithCancel(context.Background())
	s.joined.Go(func() { s.probe(ctx) })
	t.Cleanup(func() { // after the processes have ended: clean-ups run in reverse order
		cancel()
		s.joined.Wait()
	})
	for _, member := range []string{"m1", "m2", "m3"} {
		s.startReplica(member)
	}
	s.allOwned()
	return s
}

// startReplica runs a replica. Its owner's name is of this process alone.
func (s *service) startReplica(member string) {
	s.T.Helper()
	s.started++
	owner := fmt.Sprintf("%s.%d", member, s.started)
	s.T.Setenv(resourceVariable, s.dir)
	s.T.Setenv(memberVariable, member)
	p := &tenantProcess{process: startReplica(s.T, s.cluster, owner, serviceTTL), owner: owner, member: member, ended: make(chan struct{})}
	s.replicas[member] = p
	s.joined.Go(func() {
		defer close(p.ended)
		for line := range p.lines {
			s.hear(p.owner, line)
		}
	})
}

// hear takes in a line of a replica.
func (s *service) hear(owner, line string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var key string
	var a sample
	if _, err := fmt.Sscanf(line, "held %s %d %d %d", &key, &a.epoch, &a.from, &a.until); err == nil {
		a.owner = owner
		s.samples[key] = append(s.samples[key], a)
		return
	}
	if line != "stopped" && !strings.HasPrefix(line, "held ") { // of one that is killed, the last can be half a line
		s.wrong = append(s.wrong, owner+": "+line)
	}
}

// probe calls the cluster again and again, as somebody without leases.
func (s *service) probe(ctx context.Context) {
	for ; ctx.Err() == nil; time.Sleep(sampled / 2) {
		call, cancel := context.WithTimeout(ctx, time.Second)
		from := reporter.Now()
		_, err := s.client.Get(call, lease.GetRequest{Key: "probe"})
		cancel()
		if err == nil {
			s.mu.Lock()
			s.probes = append(s.probes, span{from, reporter.Now()})
			s.mu.Unlock()
		}
	}
}

// allOwned waits until each tenant has an owner now, and those that are divided are so evenly.
func (s *service) allOwned() {
	s.T.Helper()
	now := reporter.Now()
	s.Eventually("each tenant has an owner, and each replica its share", func(context.Context) bool {
		loads := map[string]int{}
		for key, a := range s.latest() {
			if a.from < now {
				return false
			}
			if strings.HasPrefix(key, divided) {
				loads[a.owner]++
			}
		}
		for _, p := range s.replicas {
			if n := loads[p.owner]; n < tenants/len(s.replicas) || n > tenants/len(s.replicas)+1 {
				return false
			}
		}
		return true
	})
}

// latest returns the latest sample of each tenant; a zero one if there is none.
func (s *service) latest() map[string]sample {
	s.mu.Lock()
	defer s.mu.Unlock()
	latest := map[string]sample{}
	for _, key := range append(tenantKeys(contended), tenantKeys(divided)...) {
		latest[key] = sample{}
		for _, a := range s.samples[key] {
			if a.until > latest[key].until {
				latest[key] = a
			}
		}
	}
	return latest
}

// owner returns the replica that has the most of those tenants for which all contend.
func (s *service) owner() *tenantProcess {
	loads := map[string]int{}
	for key, a := range s.latest() {
		if strings.HasPrefix(key, contended) {
			loads[a.owner]++
		}
	}
	var most *tenantProcess
	for _, p := range s.replicas {
		if most == nil || loads[p.owner] > loads[most.owner] {
			most = p
		}
	}
	return most
}

func (s *service) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-s.T.Context().Done():
	}
}

// Three replicas own twenty tenants for which they contend, and twenty that they divide,
// while everything happens to the cluster and to them that happens in a year.
func TestAServiceThatOwnsTenantsInTheFaceOfFaults(t *testing.T) {
	if testing.Short() {
		t.Skip("the other tests of this package have one fault each, and those of jepsen-like several")
	}
	s := startService(t)
	for _, e := range []event{
		{"the leader is killed", 0, true, func(s *service) {
			leader := s.Leader()
			s.Signal(leader, syscall.SIGKILL)
			s.sleep(time.Second)
			s.Restart(leader)
		}},
		{"the leader is stopped for a ttl", 0, true, func(s *service) {
			leader := s.Leader()
			s.Signal(leader, syscall.SIGSTOP)
			s.sleep(serviceTTL)
			s.Signal(leader, syscall.SIGCONT)
		}},
		{"all nodes are restarted, one by one", 0, true, func(s *service) {
			for node := range nodes {
				s.Restart(node)
				s.Leader()
			}
		}},
		{"a majority is down for two ttls", 0, true, func(s *service) {
			down := s.majority()
			for _, node := range down {
				s.Signal(node, syscall.SIGKILL)
			}
			s.sleep(2 * serviceTTL)
			for _, node := range down {
				s.Restart(node)
			}
		}},
		{"the replica with the most is killed", serviceTTL, false, func(s *service) {
			p := s.owner()
			p.signal(syscall.SIGKILL)
			<-p.ended
			s.startReplica(p.member)
		}},
		{"the replica with the most is stopped", serviceTTL, false, func(s *service) {
			p := s.owner()
			p.signal(syscall.SIGSTOP)
			s.sleep(2 * serviceTTL)
			p.signal(syscall.SIGCONT)
		}},
		{"the replica with the most is restarted", 0, false, func(s *service) {
			p := s.owner()
			p.signal(syscall.SIGTERM)
			select {
			case <-p.ended:
			case <-time.After(patience):
				s.T.Error("the replica does not stop")
			}
			s.startReplica(p.member)
		}},
	} {
		s.during(e)
	}
	s.exclusive()
	s.written()
}
