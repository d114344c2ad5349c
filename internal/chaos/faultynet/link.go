package faultynet

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// Link is one direction between two hosts. Proxies can share it, and it is safe for concurrent use.
// Create one with [NewLink].
type Link struct {
	mu      sync.Mutex
	state   faults.LinkState
	changed chan struct{} // closed when the state changes
	proxies []*Proxy      // those that use the link, which Set notifies
	// busyUntil is when the bandwidth limit allows the next byte.
	busyUntil time.Time
}

// NewLink returns a healthy link.
func NewLink() *Link { return &Link{changed: make(chan struct{})} }

// Set changes the link's state. It takes effect before Set returns.
func (l *Link) Set(state faults.LinkState) {
	l.mu.Lock()
	if l.state.BytesPerSecond != state.BytesPerSecond {
		l.busyUntil = time.Time{}
	}
	l.state = state
	close(l.changed)
	l.changed = make(chan struct{})
	proxies := slices.Clone(l.proxies)
	l.mu.Unlock()
	for _, p := range proxies {
		p.linkChanged()
	}
}

// current returns the state and a channel that is closed when it changes.
func (l *Link) current() (faults.LinkState, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state, l.changed
}

// reserve reserves bandwidth for n bytes, after all earlier reservations, and returns when the bytes arrive.
// It returns the zero time if the bandwidth is unlimited.
func (l *Link) reserve(n int) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state.BytesPerSecond == 0 {
		return time.Time{}
	}
	if now := time.Now(); l.busyUntil.Before(now) {
		l.busyUntil = now
	}
	l.busyUntil = l.busyUntil.Add(time.Duration(n) * time.Second / time.Duration(l.state.BytesPerSecond))
	return l.busyUntil
}

func (l *Link) join(p *Proxy) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.proxies = append(l.proxies, p)
}

func (l *Link) leave(p *Proxy) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.proxies = slices.DeleteFunc(l.proxies, func(q *Proxy) bool { return q == p })
}

// delay draws the latency of one chunk.
func delay(state faults.LinkState) time.Duration {
	if state.Jitter <= 0 {
		return state.Delay
	}
	return state.Delay + rand.N(state.Jitter)
}
