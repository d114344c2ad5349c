package fleet

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/leasenode/leasenode/bench/internal/report"
)

// This file searches for the largest fleet of replicas that gets through the loss of a node, and renders the
// results. rig.go tries one fleet.

// The scenarios that are searches.
const (
	libraries = "libraries"
	proxies   = "proxies"
)

// growth is the ratio between the sizes of successive fleets.
const growth = 1.4

// timing says how the replicas of a search renew, on either system.
type timing struct {
	name          string
	ttl, interval time.Duration
	// etcdElection is etcd's election timeout. An election begins after up to twice as long, and may be repeated.
	etcdElection time.Duration
	// firstPerCore is the default size of the first fleet, for each core of a node. It only affects how long a
	// search takes.
	firstPerCore float64
}

// libraryTiming has the defaults of package holder, and of etcd.
func libraryTiming(ttl time.Duration) timing {
	return timing{name: libraries, ttl: ttl, interval: ttl / 3, etcdElection: time.Second, firstPerCore: 2800}
}

// proxyTiming has the proxy's defaults. They leave too little time for etcd's default election timeout.
func proxyTiming() timing {
	const ttl = 3500 * time.Millisecond
	return timing{name: proxies, ttl: ttl, interval: ttl / 10, etcdElection: time.Second / 2, firstPerCore: 500}
}

// usable is the time from sending a renewal that succeeds until the fence: the TTL less the default margin.
func (t timing) usable() time.Duration { return t.ttl - t.ttl/5 }

// step is the outcome of trying one fleet.
type step struct {
	replicas int
	failure  error // why the fleet does not fit, or nil
	lag      lag
	took     time.Duration
	// leaderCores and loadCores are the CPU use of the leader at rest, and of this process in the whole step.
	leaderCores, loadCores float64
}

func (s step) fits() bool { return s.failure == nil && !s.lag.void() }

func (s step) outcome() string {
	switch {
	case s.lag.void():
		return "**void**: " + s.lag.String()
	case s.failure != nil:
		return s.failure.Error()
	default:
		return "fits"
	}
}

// search is the result of a search on one system.
type search struct {
	timing          timing
	system, version string
	steps           []step
	rest            *restingCost // of the first fleet that came to rest, or nil
	err             error        // why the search could not go on
}

// bounds returns the largest fleet that fits, and the smallest that does not. Each is 0 if there is none. A void
// step is neither.
func (s *search) bounds() (fits, fails int) {
	for _, one := range s.steps {
		if one.fits() {
			fits = one.replicas
		} else if !one.lag.void() {
			fails = one.replicas
		}
	}
	return fits, fails
}

// next returns the size of the fleet to try after the steps so far, or 0 if the search is over. Fleets grow until
// one fails, or shrink until one fits.
func (s *search) next() int {
	last := s.steps[len(s.steps)-1]
	fits, fails := s.bounds()
	switch {
	case last.lag.void() || (fits > 0 && fails > 0):
		return 0
	case fits > 0:
		return max(fits+1, int(math.Round(float64(fits)*growth)))
	default:
		return int(float64(fails) / growth)
	}
}

// figure states the largest fleet that fits, as far as the steps show.
func (s *search) figure() string {
	fits, fails := s.bounds()
	switch {
	case fits > 0 && fails > 0:
		return report.Count(fits)
	case fits > 0:
		return "at least " + report.Count(fits)
	case fails > 0:
		return "fewer than " + report.Count(fails)
	default:
		return "unknown"
	}
}

// limit says what prevented a larger figure.
func (s *search) limit() string {
	if s.err != nil {
		return "**failed**: " + s.err.Error()
	}
	for _, one := range slices.Backward(s.steps) {
		if !one.fits() {
			return report.Count(one.replicas) + " replicas: " + one.outcome()
		}
	}
	return "the time limit of the search"
}

// searchAll runs each selected search on each selected system.
func searchAll(ctx context.Context, c *Suite) (all []search) {
	for _, t := range []timing{libraryTiming(c.ttl), proxyTiming()} {
		for _, system := range []string{leasenode, etcdPerHolder} {
			if ctx.Err() == nil && c.selected(t.name, system) {
				s := search{timing: t, system: system}
				s.err = s.run(ctx, c)
				all = append(all, s)
			}
		}
	}
	return all
}

// run tries fleets until the search is over or out of time. A fleet that fits is grown into the next one. After
// one that does not, the search needs a new cluster.
func (s *search) run(ctx context.Context, c *Suite) error {
	began := time.Now()
	size := cmp.Or(c.firstReplicas, int(math.Round(s.timing.firstPerCore*cmp.Or(c.nodeCores, 1))))
	for size > 0 {
		r := &rig{Suite: c, search: s}
		err := r.start(ctx)
		for usable := err == nil; usable && size > 0; {
			one := r.try(ctx, size)
			if ctx.Err() != nil {
				break // an interrupted step shows nothing
			}
			fmt.Fprintf(c.Progress, "%s.%s: %d replicas: %s (%.0f s, lag %s)\n",
				s.timing.name, s.system, size, one.outcome(), one.took.Seconds(), one.lag.cell())
			s.steps = append(s.steps, one)
			usable = one.fits()
			size = s.next()
			if time.Since(began) > c.searchTimeout {
				size = 0
			}
		}
		if err := errors.Join(err, r.Close(), ctx.Err()); err != nil {
			return err
		}
	}
	return nil
}

const searchText = `
Each replica holds one key, and has its own client, source address and connections, with mutual TLS.
The limit on a node's CPU is %s.
Small nodes leave enough CPU for the replicas, but their fixed costs weigh more than those of real nodes.

A fleet **fits** if the cluster admits all of it, and no replica is fenced in these phases:

1. **Growth.** Replicas arrive at %.0f a second.
2. **A killed leader.** The leader gets SIGKILL. It is started again when every replica has renewed.
3. **A rolling restart.** Each node gets SIGTERM as soon as the previous one serves again. The leader goes last.

A phase ends when every replica is connected to every node, or has had %v to connect, and has then renewed.
A fleet that fits grows by a factor of %v, so the true limit may be up to that much higher. Each size is tried once.

Both systems renew at the same interval, and fence at the same time after sending the last renewal that succeeded.
Proxies have only the timing of a proxy, and not its watches. With etcd, a replica sends keepalives on one stream of
etcd's client, its TTL is rounded up to whole seconds, and the heartbeat interval is a tenth of the election timeout.
leasenode has its default settings.`

var (
	stepSection = report.Section{Title: "Fleets that were tried"}

	restSection = report.Section{Title: "A follower at rest", Text: `
This is what 1,000 replicas add to a follower, extrapolated linearly from the first fleet before any failure. Memory is
the anonymous part of the RSS. The figures are an upper bound on the cost of the standing connections, because a
follower of leasenode also stores and applies every renewal, and one of etcd forwards a third of them.`}
)

// searchTables renders the searches.
func (c *Suite) searchTables(all []search) string {
	if len(all) == 0 {
		return ""
	}
	figures := report.Table{Columns: []string{
		"scenario", "TTL", "renews every", "fences after", "system", "election timeout", "largest fleet", "limited by",
	}}
	steps := report.Table{Columns: []string{
		"scenario", "system", "replicas", "outcome", "duration", "cores, leader at rest", "cores, replicas", "lag",
	}}
	rest := report.Table{Columns: []string{"scenario", "system", "measured with", "cores per 1,000", "MiB per 1,000"}}
	for _, s := range all {
		t := s.timing
		system, election := leasenode, "default"
		if s.system != leasenode {
			system, election = "etcd", t.etcdElection.String()
		}
		figures.Add(t.name, t.ttl, t.interval.Round(time.Millisecond), t.usable(), system, election,
			"**"+s.figure()+"**", s.limit())
		for _, one := range s.steps {
			leaderCores := ""
			if one.leaderCores > 0 {
				leaderCores = fmt.Sprintf("%.3f", one.leaderCores)
			}
			steps.Add(t.name, system, report.Count(one.replicas), one.outcome(), one.took.Round(time.Second),
				leaderCores, fmt.Sprintf("%.2f", one.loadCores), one.lag.cell())
		}
		if r := s.rest; r != nil {
			rest.Add(t.name, system, report.Count(r.replicas), fmt.Sprintf("%.3f", r.cores), fmt.Sprintf("%.0f", r.mib))
		}
	}

	limit := "none"
	if c.nodeCores > 0 {
		limit = fmt.Sprintf("**%v cores**, enforced every 10 ms", c.nodeCores)
	}
	section := report.Section{
		Title: "The largest fleet that survives a failure",
		Text:  fmt.Sprintf(searchText, limit, c.arrivalRate(), connectTimeout, growth),
	}
	return section.Markdown(2) + figures.Markdown() +
		stepSection.Markdown(3) + steps.Markdown() + restSection.Markdown(3) + rest.Markdown()
}
