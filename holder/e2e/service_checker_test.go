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
	before := s.latest()
	e.inject(s)
	s.waitAllOwned()
	ended := reporter.Now()
	after := s.latest()
	s.Eventually("a probe has seen the end of the outage", func(context.Context) bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.probes) > 0 && s.probes[len(s.probes)-1].until >= ended
	})
	granted := 0
	for key := range after {
		if after[key].epoch != before[key].epoch {
			granted++
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	outage := longestGap(s.probes, began, ended)
	worst := time.Duration(0)
	worstKey := ""
	for key, samples := range s.samples {
		spans := make([]span, len(samples))
		for i, a := range samples {
			spans[i] = a.span
		}
		if gap := longestGap(spans, began, ended); gap > worst {
			worst, worstKey = gap, key
		}
	}
	s.T.Logf("%-40s cluster unavailable for %5.1f s, longest ownership gap %5.1f s, %d of %d reacquired", e.name, outage.Seconds(), worst.Seconds(), granted, len(after))
	if worst > outage+e.lost+grace {
		s.T.Errorf("%s: %s had no owner for %v, but the cluster was unavailable for only %v", e.name, worstKey, worst, outage)
	}
	if e.kept && granted > 0 {
		s.T.Errorf("%s: %d tenants were reacquired, want 0", e.name, granted)
	}
}

// longestGap returns the longest gap between spans that overlaps the interval from began to ended.
func longestGap(spans []span, began, ended time.Duration) time.Duration {
	spans = slices.Clone(spans)
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.until, b.until) })
	longest := time.Duration(0)
	for i, b := range spans[1:] {
		if a := spans[i]; b.until > began && a.until < ended {
			longest = max(longest, b.until-a.until)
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
		owners := map[uint64]string{}
		slices.SortFunc(samples, func(a, b sample) int { return cmp.Compare(a.until, b.until) })
		var highest sample
		for _, a := range samples {
			if other, taken := owners[a.epoch]; taken && other != a.owner {
				s.T.Errorf("%s: epoch %d was held by both %s and %s", key, a.epoch, other, a.owner)
			}
			owners[a.epoch] = a.owner
			if a.epoch < highest.epoch && a.from > highest.until {
				s.T.Errorf("%s has two owners: %+v after %+v", key, a, highest)
			}
			if a.epoch >= highest.epoch {
				highest = a
			}
		}
	}
	for _, w := range s.violations {
		s.T.Error(w)
	}
	if n < 2*tenants {
		s.T.Errorf("recorded %d samples, want at least 2 per tenant", n)
	}
	s.T.Logf("%d samples", n)
}

// checkWrites checks that the resource accepted writes, in token order.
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
