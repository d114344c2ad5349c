package connlimit

import (
	"errors"
	"sync"

	"github.com/prometheus/client_golang/prometheus"
)

type limits struct{ total, perAddress int }

// pool counts the incoming connections of a port. It is safe for concurrent use.
type pool struct {
	limits

	mu         sync.Mutex
	used       int            // Invariant: the sum of open and rejections, at most total.
	open       map[string]int // by IP address
	rejections map[string]int // rejected connections that are still open
	// identities has the authenticated connections among the open ones.
	identities map[identityAt]int
}

// identityAt is an identity at one IP address, or at all if host is empty.
type identityAt struct{ identity, host string }

// shareOf returns how much of a limit one address or identity can use, so that it cannot lock out all others.
func shareOf(limit int) int { return limit - limit/4 }

func newPool(limits limits) *pool {
	limits.perAddress = min(limits.perAddress, shareOf(limits.total))
	return &pool{limits: limits, open: map[string]int{}, rejections: map[string]int{}, identities: map[identityAt]int{}}
}

// admit counts a connection from host until release, which is idempotent, is called.
func (p *pool) admit(host string) (release func(), ok bool) { return p.add(p.open, host, p.total) }

// linger is admit for a rejected connection, which stays open only while descriptors are plentiful.
func (p *pool) linger(host string) (release func(), ok bool) {
	return p.add(p.rejections, host, p.total/2)
}

func (p *pool) add(counts map[string]int, host string, total int) (release func(), ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.used >= total || counts[host] >= p.perAddress {
		return nil, false
	}
	p.used++
	counts[host]++
	return sync.OnceFunc(func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.used--
		if counts[host]--; counts[host] == 0 {
			delete(counts, host)
		}
	}), true
}

// admitIdentity counts an admitted connection against its identity until release is called, once.
func (p *pool) admitIdentity(here identityAt) (release func(), ok bool) {
	anywhere := identityAt{identity: here.identity}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.identities[here] >= shareOf(p.perAddress) || p.identities[anywhere] >= shareOf(p.total) {
		return nil, false
	}
	p.identities[here]++
	p.identities[anywhere]++
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, key := range []identityAt{here, anywhere} {
			if p.identities[key]--; p.identities[key] == 0 {
				delete(p.identities, key)
			}
		}
	}, true
}

func (p *pool) register(registry prometheus.Registerer, pool string) error {
	gauge := func(name, help string, value *int) error {
		opts := prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: prometheus.Labels{"pool": pool}}
		return registry.Register(prometheus.NewGaugeFunc(opts, func() float64 {
			p.mu.Lock()
			defer p.mu.Unlock()
			return float64(*value)
		}))
	}
	return errors.Join(
		gauge("leasenode_connections", "Open incoming connections, by pool (client, peer or metrics).", &p.used),
		gauge("leasenode_max_connections", "Limit of incoming connections, derived from the file descriptor limit, by pool.", &p.total),
	)
}
