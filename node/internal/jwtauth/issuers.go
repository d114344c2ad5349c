// Package jwtauth authenticates clients by the JWTs of the issuers in a policy.
//
// The policy is a node's file of access rules. An issuer is a service that signs tokens, such as Kubernetes. In
// this package, a "key" is one of an issuer's public keys, which come as a JSON Web Key Set (JWKS). A source keeps
// the keys of one issuer current, and a verifier checks tokens against them.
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

	"github.com/leasenode/leasenode/internal/base/smallfile"
	"github.com/leasenode/leasenode/internal/server/access"
)

// Issuers keeps the keys of issuers current, across changes of the policy. Its methods are not safe
// for concurrent use.
type Issuers struct {
	dir       string
	log       hclog.Logger
	dial      Dialer
	failures  *prometheus.CounterVec
	refreshed *prometheus.GaugeVec
	sources   map[access.KeySource]*source
	files     smallfile.Reader
	loops     sync.WaitGroup
}

// New returns an empty set of issuers, which saves discovered keys in dir. If dial is nil, it reaches them by TCP.
func New(dir string, log hclog.Logger, registry prometheus.Registerer, dial Dialer) (*Issuers, error) {
	i := &Issuers{
		dir:  dir,
		log:  log,
		dial: dial,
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

// Apply returns policy with a verifier for the tokens of its issuers. The node calls it whenever it has loaded a
// policy. It starts refreshing the keys of new issuers, and stops for those that are no longer listed. It does not
// wait for the network.
func (i *Issuers) Apply(policy *access.Policy) *access.Policy {
	issuers := policy.Issuers()
	needed := map[access.KeySource]*source{}
	for _, issuer := range issuers {
		needed[issuer.KeySource] = i.sources[issuer.KeySource] // nil for a new one
	}
	for origin, s := range i.sources {
		if needed[origin] == nil {
			s.stop()
			i.failures.DeleteLabelValues(origin.URL)
			i.refreshed.DeleteLabelValues(origin.URL)
		}
	}
	for origin, s := range needed {
		if s == nil {
			needed[origin] = i.start(origin)
		}
	}
	i.sources = needed
	return policy.WithVerifier(newVerifier(issuers, needed))
}

// start returns a source with the keys that are on disk, and refreshes them in the background.
func (i *Issuers) start(origin access.KeySource) *source {
	s := &source{
		KeySource:     origin,
		files:         &i.files,
		dial:          i.dial,
		dir:           i.dir,
		log:           i.log.With("issuer", origin.URL),
		refreshWanted: make(chan struct{}, 1),
		failures:      i.failures.WithLabelValues(origin.URL),
		refreshed:     i.refreshed.WithLabelValues(origin.URL),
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
