package workloads

import (
	"testing"

	"github.com/leasenode/leasenode/bench/internal/slow"
)

// The benchmark imitates a slow disk by delaying syncs. checkSyncs must fail if it has seen too few, because the system
// then escapes the delay. Each of a client's writes but the first needs a sync on two nodes, and clients can share
// syncs. So one client with 100 writes needs 2 × 99, and 128 clients with 10 writes each need only 2 × 9.
func TestSyncCheckDetectsUndelayedWrites(t *testing.T) {
	for name, c := range map[string]struct {
		clients, writes, syncs int
		ok                     bool
	}{
		"a quorum syncs":        {clients: 1, writes: 100, syncs: 198, ok: true},
		"full batches":          {clients: 128, writes: 1280, syncs: 20, ok: true},
		"no sync":               {clients: 128, writes: 100, syncs: 0, ok: false},
		"only background syncs": {clients: 1, writes: 100, syncs: 30, ok: false},
		"only one member syncs": {clients: 1, writes: 100, syncs: 100, ok: false},
	} {
		s := sample{Units: c.writes, syncs: slow.Syncs{Count: c.syncs}}
		if err := s.checkSyncs(c.clients); (err == nil) != c.ok {
			t.Errorf("%s: checkSyncs() = %v, want success: %v", name, err, c.ok)
		}
	}
}
