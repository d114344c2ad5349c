package proxy

import (
	"sync"
	"sync/atomic"

	"github.com/leasenode/leasenode/proxy/internal/core"
)

// state shares a [core.Core] between goroutines. Readers take no lock.
type state struct {
	mu      sync.Mutex
	current atomic.Pointer[core.Core]
}

func newState(c *Config) *state {
	s := &state{}
	s.current.Store(new(core.New(core.Config{
		HangTimeout: c.HangTimeout,
		GracePeriod: c.GracePeriod,
		Supervised:  c.Command != nil,
		Callbacks:   c.Callback != "",
	})))
	return s
}

func (s *state) load() core.Core { return *s.current.Load() }

// update applies change, which must not block.
func (s *state) update(change func(*core.Core)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	next := s.load()
	change(&next)
	s.current.Store(&next)
}
