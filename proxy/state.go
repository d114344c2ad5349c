package proxy

import (
	"sync"
	"sync/atomic"

	"github.com/leasenode/leasenode/proxy/internal/core"
)

// state shares a [core.Lifecycle] between goroutines. Readers take no lock.
type state struct {
	mu      sync.Mutex
	current atomic.Pointer[core.Lifecycle]
}

func newState(c *Config) *state {
	s := &state{}
	s.current.Store(new(core.NewLifecycle(core.Config{
		GracePeriod: c.GracePeriod,
		Supervised:  c.Command != nil,
		Confirms:    c.confirmsStops(),
	})))
	return s
}

func (s *state) load() core.Lifecycle { return *s.current.Load() }

// update applies change, which must not block.
func (s *state) update(change func(*core.Lifecycle)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := s.load()
	change(&next)
	s.current.Store(&next)
}
