package workload

import (
	"sync"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// Resource is a fenced resource. It rejects a token lower than the highest that it has seen for the
// key.
type Resource interface {
	// Write returns attempt with Seq, At and Accepted set, or [reporter.ErrBusy] after a timeout.
	Write(attempt reporter.Write) (reporter.Write, error)
}

// MemoryResource is a [Resource] for holders in one process.
type MemoryResource struct {
	now  func() time.Duration
	mu   sync.Mutex
	keys map[string]keyState
}

// keyState is the last sequence number and the highest token of a key.
type keyState struct {
	seq     int
	highest uint64
}

// NewMemoryResource returns an empty resource that timestamps writes with now.
func NewMemoryResource(now func() time.Duration) *MemoryResource {
	return &MemoryResource{now: now, keys: map[string]keyState{}}
}

// Write implements [Resource].
func (r *MemoryResource) Write(attempt reporter.Write) (reporter.Write, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	state := r.keys[attempt.Key]
	attempt.Seq = state.seq + 1
	attempt.At = r.now()
	attempt.Accepted = attempt.Token >= state.highest
	r.keys[attempt.Key] = keyState{seq: attempt.Seq, highest: max(state.highest, attempt.Token)}
	return attempt, nil
}
