package proxy

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// Link is one direction between two machines. It is shared by the proxies whose
// connections run over it, and is safe for concurrent use. Make one with [NewLink].
type Link struct {
	mu      sync.Mutex
	state   faults.LinkState
	changed chan struct{} // closed when the state is another
	proxies []*Proxy
	// free is when the bandwidth has room for the next byte.
	free time.Time
}

// NewLink returns a healthy link.
func NewLink() *Link { return &Link{changed: make(chan struct{})} }

// Set puts the link into a state, which is in effect when Set returns.
func (l *Link) Set(state faults.LinkState) {
	l.mu.Lock()
	if l.state.BytesPerSecond != state.BytesPerSecond {
		l.free = time.Time{}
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

// current returns the state and what is closed when it changes.
func (l *Link) current() (faults.LinkState, <-chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.state, l.changed
}

// reserve takes room for n bytes of the bandwidth, and returns when they have passed.
func (l *Link) reserve(n int) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state.BytesPerSecond == 0 {
		return time.Time{}
	}
	if now := time.Now(); l.free.Before(now) {
		l.free = now
	}
	l.free = l.free.Add(time.Duration(n) * time.Second / time.Duration(l.state.BytesPerSecond))
	return l.free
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

// delay draws how long what is sent now takes.
func delay(state faults.LinkState) time.Duration {
	if state.Jitter <= 0 {
		return state.Delay
	}
	return state.Delay + rand.N(state.Jitter)
}
