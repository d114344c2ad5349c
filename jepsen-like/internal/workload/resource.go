package workload

import (
	"sync"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/reporter"
)

// Resource is what owners of keys write to. It remembers the highest token of each key
// and refuses a lower one, which is all that fencing asks of it.
type Resource interface {
	// Write decides about an attempt, whose Holder, Key and Token are given, and returns
	// it with the rest filled in; or [reporter.ErrBusy] if it could not decide in time.
	Write(attempt reporter.Write) (reporter.Write, error)
}

// MemoryResource is a [Resource] for holders in one process.
type MemoryResource struct {
	now  func() time.Duration
	mu   sync.Mutex
	keys map[string]keyState
}

// keyState is what a resource has to remember of a key.
type keyState struct {
	seq     int
	highest uint64
}

// NewMemoryResource returns an empty resource that dates its decisions with now.
func NewMemoryResource(now func() time.Duration) *MemoryResource {
	return &MemoryResource{now: now, keys: map[string]keyState{}}
}

// Write implements [Resource].
func (r *MemoryResource) Write(attempt reporter.Write) (reporter.Write, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	end := r.keys[attempt.Key]
	attempt.Seq, attempt.At, attempt.Accepted = end.seq+1, r.now(), attempt.Token >= end.highest
	r.keys[attempt.Key] = keyState{seq: attempt.Seq, highest: max(end.highest, attempt.Token)}
	return attempt, nil
}
