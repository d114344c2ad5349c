package e2e_test

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// This file has the checks for the service of service_test.go, whose replicas own tenants on a real cluster. It
// evaluates two kinds of records, each with the span of time in which it was taken:
//
//   - A "sample" is a successful Check of a lease, and shows that its tenant had an owner.
//   - A "probe" is a successful read by the test, and shows that the cluster was available.
//
// So a long gap between a tenant's samples is a time without an owner, and a gap between probes is an outage.

// event is a fault to inject.
type event struct {
	name string
	// lost is how long tenants may lack an owner beyond the cluster's outage: one TTL if the owner
	// itself fails.
	lost time.Duration
	// kept means that all leases must survive.
	kept   bool
	inject func(s *service)
}

const serviceTTL = 10 * time.Second

// grace is how much longer a tenant may be without an owner than the outage lasts.
const grace = 3 * time.Second

// runEvent injects e, and checks that tenants lack an owner for little longer than the cluster is
// unavailable.
func (s *service) runEvent(e event) {
	s.T.Helper()
	began := reporter.Now()
	before := s.latest() // the newest sample of each tenant
	e.inject(s)
	s.waitAllOwned()
	ended := reporter.Now()
	after := s.latest()
	s.Eventually("a probe has seen the end of the outage", func(context.Context) bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.probes) > 0 && s.probes[len(s.probes)-1].until >= ended
	})

	reacquired := 0
	for key := range after {
		if after[key].epoch != before[key].epoch {
			reacquired++
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	outage := longestGap(s.probes, began, ended)
	worst, worstKey := s.longestOwnershipGap(began, ended)
	s.T.Logf("%-40s cluster unavailable for %5.1f s, longest ownership gap %5.1f s, %d of %d reacquired",
		e.name, outage.Seconds(), worst.Seconds(), reacquired, len(after))
	if worst > outage+e.lost+grace {
		s.T.Errorf("%s: %s had no owner for %v, but the cluster was unavailable for only %v", e.name, worstKey, worst, outage)
	}
	if e.kept && reacquired > 0 {
		s.T.Errorf("%s: %d tenants were reacquired, want 0", e.name, reacquired)
	}
}

// longestOwnershipGap returns the longest time that a tenant had no owner, and its key. The caller holds s.mu.
func (s *service) longestOwnershipGap(began, ended time.Duration) (worst time.Duration, worstKey string) {
	for key, samples := range s.samples {
		spans := make([]span, len(samples))
		for i, a := range samples {
			spans[i] = a.span
		}
		if gap := longestGap(spans, began, ended); gap > worst {
			worst, worstKey = gap, key
		}
	}
	return worst, worstKey
}

// longestGap returns the longest time between the ends of consecutive spans: 5 if they end at 1, 2 and 7.
// Only gaps that overlap the interval from began to ended count.
func longestGap(spans []span, began, ended time.Duration) time.Duration {
	spans = slices.Clone(spans)
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.until, b.until) })
	longest := time.Duration(0)
	for i, next := range spans[1:] {
		previous := spans[i]
		if next.until > began && previous.until < ended {
			longest = max(longest, next.until-previous.until)
		}
	}
	return longest
}

// checkExclusive checks that each epoch had one owner, and that no Check succeeded after one at a
// later epoch.
func (s *service) checkExclusive() {
	s.T.Helper()
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	for key, samples := range s.samples {
		n += len(samples)
		s.checkKeyExclusive(key, samples)
	}
	for _, w := range s.violations {
		s.T.Error(w)
	}
	if n < 2*tenants {
		s.T.Errorf("recorded %d samples, want at least 2 per tenant", n)
	}
	s.T.Logf("%d samples", n)
}

func (s *service) checkKeyExclusive(key string, samples []sample) {
	s.T.Helper()
	owners := map[uint64]string{}
	slices.SortFunc(samples, func(a, b sample) int { return cmp.Compare(a.until, b.until) })
	var highest sample // the latest sample of the highest epoch so far
	for _, a := range samples {
		if other, taken := owners[a.epoch]; taken && other != a.owner {
			s.T.Errorf("%s: epoch %d was held by both %s and %s", key, a.epoch, other, a.owner)
		}
		owners[a.epoch] = a.owner
		// Checks that overlap in time can finish in either order.
		if a.epoch < highest.epoch && a.from > highest.until {
			s.T.Errorf("%s has two owners: %+v after %+v", key, a, highest)
		}
		if a.epoch >= highest.epoch {
			highest = a
		}
	}
}

// checkWrites checks the "resource", a directory to which the owners write with their epoch as the fencing token. It
// must have accepted writes, and only in the order of their tokens. Each line of its files is one write: a sequence
// number, the highest token, the token of the write, and the verdict.
func (s *service) checkWrites() {
	s.T.Helper()
	files, err := os.ReadDir(s.dir)
	require.NoError(s.T, err)
	accepted, rejected := 0, 0
	for _, file := range files {
		text, err := os.ReadFile(s.dir + "/" + file.Name())
		require.NoError(s.T, err)
		last := uint64(0)
		for line := range strings.Lines(string(text)) {
			var seq, highest, token uint64
			var verdict string
			if _, err := fmt.Sscan(line, &seq, &highest, &token, &verdict); err != nil {
				s.T.Fatalf("%s: %q: %v", file.Name(), line, err)
			}
			if verdict == "rejected" {
				rejected++
				continue
			}
			accepted++
			if token < last {
				s.T.Errorf("%s: token %d was accepted after %d", file.Name(), token, last)
			}
			last = token
		}
	}
	s.T.Logf("%d writes accepted, %d rejected", accepted, rejected)
	if accepted < 2*tenants {
		s.T.Error("too few writes")
	}
}
