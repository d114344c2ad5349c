package e2e_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/jepsen-like/reporter"
	"github.com/leasenode/leasenode/lease"
)

// The service in this test has two sets of 20 tenants. All replicas compete for the "contended" ones, which can end up
// anywhere. The "listed" ones are spread evenly. Each owner keeps checking its leases, prints a line for each success,
// and writes with its epoch to the "resource", a directory that rejects outdated epochs.

// service runs three replica processes that own tenants, and records their reports.
type service struct {
	*cluster
	dir      string // of the resource
	replicas map[string]*tenantProcess
	started  int
	wg       sync.WaitGroup

	mu         sync.Mutex
	samples    map[string][]sample // by key
	probes     []span              // successful calls to the cluster
	violations []string
}

// tenantProcess is one replica. member, such as "m1", stays the same across restarts. owner, such as "m1.4", does not.
type tenantProcess struct {
	*process
	owner, member string
	ended         chan struct{} // closed at the end of its output
}

// span is an interval on the clock that all processes share.
type span struct{ from, until time.Duration }

// sample records that an owner's Check succeeded at some point in the span.
type sample struct {
	span
	owner string
	epoch uint64
}

// startService runs a cluster and three replicas, and returns when each tenant has an owner.
func startService(t *testing.T) *service {
	t.Helper()
	s := &service{
		cluster:  startCluster(t),
		dir:      t.TempDir(),
		replicas: map[string]*tenantProcess{},
		samples:  map[string][]sample{},
	}
	ctx, cancel := context.WithCancel(context.Background())
	s.wg.Go(func() { s.probe(ctx) })
	t.Cleanup(func() { // cleanups run in reverse order, so the processes have exited
		cancel()
		s.wg.Wait()
	})
	for _, member := range []string{"m1", "m2", "m3"} {
		s.startReplica(member)
	}
	s.waitAllOwned()
	return s
}

// startReplica runs a replica with a unique owner name.
func (s *service) startReplica(member string) {
	s.T.Helper()
	s.started++
	owner := fmt.Sprintf("%s.%d", member, s.started)
	s.T.Setenv(resourceVariable, s.dir)
	p := &tenantProcess{
		process: startReplica(s.T, s.cluster, owner, serviceTTL),
		owner:   owner,
		member:  member,
		ended:   make(chan struct{}),
	}
	s.replicas[member] = p
	s.wg.Go(func() {
		defer close(p.ended)
		for line := range p.lines {
			s.recordLine(p.owner, line)
		}
	})
}

// recordLine parses a line of a replica's output.
func (s *service) recordLine(owner, line string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var key string
	var a sample
	if _, err := fmt.Sscanf(line, "held %s %d %d %d", &key, &a.epoch, &a.from, &a.until); err == nil {
		a.owner = owner
		s.samples[key] = append(s.samples[key], a)
		return
	}
	if line != "stopped" && !strings.HasPrefix(line, "held ") { // a killed replica may leave a partial line
		s.violations = append(s.violations, owner+": "+line)
	}
}

// probe measures the cluster's availability with periodic reads.
func (s *service) probe(ctx context.Context) {
	for ; ctx.Err() == nil; time.Sleep(sampleInterval / 2) {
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

// waitAllOwned waits until every tenant has an owner and the listed tenants are balanced.
func (s *service) waitAllOwned() {
	s.T.Helper()
	now := reporter.Now()
	s.Eventually("each tenant has an owner, and each replica its share", func(context.Context) bool {
		loads := map[string]int{}
		for key, a := range s.latest() {
			// Only a sample taken since this wait began shows that the tenant has an owner now.
			if a.from < now {
				return false
			}
			if strings.HasPrefix(key, listed) {
				loads[a.owner]++
			}
		}
		for _, p := range s.replicas {
			share := tenants / len(s.replicas) // rounded down, so some replicas have one more
			if n := loads[p.owner]; n < share || n > share+1 {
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
	for _, key := range append(tenantKeys(contended), tenantKeys(listed)...) {
		latest[key] = sample{}
		for _, a := range s.samples[key] {
			if a.until > latest[key].until {
				latest[key] = a
			}
		}
	}
	return latest
}

// busiestReplica returns the replica with the most contended tenants.
func (s *service) busiestReplica() *tenantProcess {
	loads := map[string]int{}
	for key, a := range s.latest() {
		if strings.HasPrefix(key, contended) {
			loads[a.owner]++
		}
	}
	var busiest *tenantProcess
	for _, p := range s.replicas {
		if busiest == nil || loads[p.owner] > loads[busiest.owner] {
			busiest = p
		}
	}
	return busiest
}

func (s *service) sleep(d time.Duration) {
	select {
	case <-time.After(d):
	case <-s.T.Context().Done():
	}
}

// Three replicas own 20 contended and 20 listed tenants while nodes and replicas fail.
//
// runEvent injects each fault. It checks that no tenant lacks an owner for much longer than the cluster itself is
// unavailable. Two fields of an event adjust that check:
//
//	kept  every lease must survive the fault
//	lost  the extra time allowed, in which the leases of a failed replica expire
func TestTenantServiceSurvivesFaults(t *testing.T) {
	testsize.Full(t, "slow; other tests cover each fault separately")
	s := startService(t)
	for _, e := range []event{
		{name: "the leader is killed", kept: true, inject: func(s *service) {
			leader := s.Leader()
			s.Signal(leader, syscall.SIGKILL)
			s.sleep(time.Second)
			s.Restart(leader)
		}},
		{name: "the leader is paused for a TTL", kept: true, inject: func(s *service) {
			leader := s.Leader()
			s.Signal(leader, syscall.SIGSTOP)
			s.sleep(serviceTTL)
			s.Signal(leader, syscall.SIGCONT)
		}},
		{name: "rolling restart", kept: true, inject: func(s *service) {
			for node := range nodes {
				s.Restart(node)
				s.Leader()
			}
		}},
		{name: "quorum is lost for two TTLs", kept: true, inject: func(s *service) {
			down := s.quorum()
			for _, node := range down {
				s.Signal(node, syscall.SIGKILL)
			}
			s.sleep(2 * serviceTTL)
			for _, node := range down {
				s.Restart(node)
			}
		}},
		{name: "the busiest replica is killed", lost: serviceTTL, inject: func(s *service) {
			p := s.busiestReplica()
			p.signal(syscall.SIGKILL)
			<-p.ended
			s.startReplica(p.member)
		}},
		{name: "the busiest replica is paused", lost: serviceTTL, inject: func(s *service) {
			p := s.busiestReplica()
			p.signal(syscall.SIGSTOP)
			s.sleep(2 * serviceTTL)
			p.signal(syscall.SIGCONT)
		}},
		{name: "the busiest replica is restarted", inject: func(s *service) {
			p := s.busiestReplica()
			p.signal(syscall.SIGTERM)
			select {
			case <-p.ended:
			case <-time.After(waitTimeout):
				s.T.Error("the replica does not stop")
			}
			s.startReplica(p.member)
		}},
	} {
		s.runEvent(e)
	}
	// Over the whole run, each epoch had one owner, and neither checks nor accepted writes went back to an older epoch.
	s.checkExclusive()
	s.checkWrites()
}
