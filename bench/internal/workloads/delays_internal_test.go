package workloads

import (
	"testing"

	"github.com/leasenode/leasenode/bench/internal/measure"
	"github.com/leasenode/leasenode/bench/internal/slow"
)

func TestSyncCheckDetectsUndelayedWrites(t *testing.T) {
	for name, c := range map[string]struct {
		clients, writes, syncs int
		ok                     bool
	}{
		"a quorum syncs":        {1, 100, 198, true},
		"full batches":          {128, 1280, 20, true},
		"no sync":               {128, 100, 0, false},
		"only background syncs": {1, 100, 30, false},
		"only one member syncs": {1, 100, 100, false},
	} {
		s := sample{Result: measure.Result{Units: c.writes}, syncs: slow.Syncs{Count: c.syncs}}
		if err := s.checkSyncs(c.clients); (err == nil) != c.ok {
			t.Errorf("%s: checkSyncs() = %v, want success: %v", name, err, c.ok)
		}
	}
}
