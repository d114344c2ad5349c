package e2e_test

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// event is something that happens to the service.
type event struct {
	name string
	// lost is for how long tenants have no owner, beyond an outage of the cluster: a ttl when
	// it is their owner that something happens to.
	lost time.Duration
	// kept says that leases outlast it: nothing is granted anew.
	kept   bool
	happen func(s *service)
}

// serviceTTL is the ttl of the leases.
const serviceTTL = 10 * time.Second

// grace is how much longer a tenant may be without an owner than the outage lasts.
const grace = 3 * time.Second

// during has e happen, and holds that tenants were without an owner not much longer than the
// cluster did not answer.
func (s *service) during(e event) {
	s.T.Helper()
	began, before := reporter.Now(), s.latest()
	e.happen(s)
	s.allOwned()
	ended, after := reporter.Now(), s.latest()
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
	worst, where := time.Duration(0), ""
	for key, samples := range s.samples {
		spans := make([]span, len(samples))
		for i, a := range samples {
			spans[i] = a.span
		}
		if gap := longestGap(spans, began, ended); gap > worst {
			worst, where = gap, key
		}
	}
	s.T.Logf("%-40s the cluster did not answer for %5.1f s, and a tenant had no owner for %5.1f s; %d of %d were granted anew", e.name, outage.Seconds(), worst.Seconds(), granted, len(after))
	if worst > outage+e.lost+grace {
		s.T.Errorf("%s: %s had no owner for %v, the cluster did not answer for %v", e.name, where, worst, outage)
	}
	if e.kept && granted > 0 {
		s.T.Errorf("%s: %d tenants were granted anew", e.name, granted)
	}
}

// longestGap returns the longest time without any of the spans that reaches into what is from
// began to ended.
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

// exclusive holds that no tenant had two owners: what a Check said of an epoch came before
// what any said of a later one, and each epoch had one owner.
func (s *service) exclusive() {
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
				s.T.Errorf("%s: epoch %d is of %s and of %s", key, a.epoch, other, a.owner)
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
	for _, w := range s.wrong {
		s.T.Error(w)
	}
	if n < 2*tenants {
		s.T.Errorf("only %d samples", n)
	}
	s.T.Logf("%d samples", n)
}

// written holds that the resource has taken writes for each tenant, in the order of the tokens.
func (s *service) written() {
	s.T.Helper()
	files, err := os.ReadDir(s.dir)
	if err != nil {
		s.T.Fatal(err)
	}
	accepted, rejected := 0, 0
	for _, file := range files {
		text, err := os.ReadFile(s.dir + "/" + file.Name())
		if err != nil {
			s.T.Fatal(err)
		}
		last := uint64(0)
		for line := range strings.Lines(string(text)) {
			var seq, highest, token uint64
			var word string
			if _, err := fmt.Sscan(line, &seq, &highest, &token, &word); err != nil {
				s.T.Fatalf("%s: %q: %v", file.Name(), line, err)
			}
			if word == "rejected" {
				rejected++
				continue
			}
			accepted++
			if token < last {
				s.T.Errorf("%s: token %d was taken after %d", file.Name(), token, last)
			}
			last = token
		}
	}
	s.T.Logf("%d writes were taken, %d refused", accepted, rejected)
	if accepted < 2*tenants {
		s.T.Error("too few writes")
	}
}
