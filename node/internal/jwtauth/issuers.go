// Package jwtauth authenticates clients by the JWTs of the issuers in a policy.
//
// go-oidc does discovery and validates tokens. Its RemoteKeySet is not used: it makes a request wait
// for the issuer, fetches for every unknown key ID, and keeps a withdrawn key until it sees one.
// Here keys are fetched in the background and saved, so a request never depends on the issuer.
//
// Only node may import the package. Start reading at [Issuers.Apply].
package jwtauth

import (
	"context"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/internal/server/access"
)

// Issuers keeps the keys of issuers current, across changes of the policy. Its methods are not safe
// for concurrent use.
type Issuers struct {
	dir       string
	log       hclog.Logger
	failures  *prometheus.CounterVec
	refreshed *prometheus.GaugeVec
	sources   map[access.KeySource]*source
	loops     sync.WaitGroup
}

// New returns an empty set of issuers, which saves discovered keys in dir.
func New(dir string, log hclog.Logger, registry prometheus.Registerer) (*Issuers, error) {
	i := &Issuers{
		dir: dir,
		log: log,
		failures: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "leasenode_issuer_key_refresh_failures_total",
			Help: "Failed attempts to read the keys of a JWT issuer.",
		}, []string{"issuer"}),
		refreshed: prometheus.NewGaugeVec(prometheus.GaugeOpts{
			Name: "leasenode_issuer_key_refresh_timestamp_seconds",
			Help: "When the keys of a JWT issuer were last read; 0 if not since startup.",
		}, []string{"issuer"}),
	}
	if err := registry.Register(i.failures); err != nil {
		return nil, err
	}
	return i, registry.Register(i.refreshed)
}

// Apply returns policy with a verifier for its issuers, and refreshes their keys, and no others,
// until [Issuers.Close]. It does not wait for the network.
func (i *Issuers) Apply(policy *access.Policy) *access.Policy {
	issuers := policy.Issuers()
	kept := map[access.KeySource]*source{}
	for _, issuer := range issuers {
		kept[issuer.KeySource] = i.sources[issuer.KeySource] // nil for a new one
	}
	for from, s := range i.sources {
		if kept[from] == nil {
			s.stop()
			i.failures.DeleteLabelValues(from.URL)
			i.refreshed.DeleteLabelValues(from.URL)
		}
	}
	for from, s := range kept {
		if s == nil {
			kept[from] = i.start(from)
		}
	}
	i.sources = kept
	return policy.WithVerifier(newVerifier(issuers, kept))
}

func (i *Issuers) start(from access.KeySource) *source {
	s := &source{
		KeySource: from,
		dir:       i.dir,
		log:       i.log.With("issuer", from.URL),
		wanted:    make(chan struct{}, 1),
		failures:  i.failures.WithLabelValues(from.URL),
		refreshed: i.refreshed.WithLabelValues(from.URL),
	}
	s.load()
	ctx, stop := context.WithCancel(context.Background())
	s.stop = stop
	i.loops.Go(func() { s.refreshLoop(ctx) })
	return s
}

// Close stops all refreshes and waits for them.
func (i *Issuers) Close() {
	for _, s := range i.sources {
		s.stop()
	}
	i.loops.Wait()
}
