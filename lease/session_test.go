package lease_test

import (
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/lease"
)

// A "detachment" is a lease leaving its session. Detachments are numbered from 1, and a renewal of the session returns
// one page of their keys. Here there are six, and the page has numbers 3 and 4, "c" and "d". DetachedSince must return
// the keys that a holder has not processed yet.
func TestDetachedSince(t *testing.T) {
	result := lease.SessionResult{Detachments: 6, Acknowledged: 2, Detached: []string{"c", "d"}}
	wantByProcessed := [][]string{
		0: nil, // not ok: the holder has missed detachments that precede the page
		1: nil,
		2: {"c", "d"},
		3: {"d"},
		4: {},
		5: {},
	}
	for processed, want := range wantByProcessed {
		keys, ok := result.DetachedSince(uint64(processed))
		assert.Equal(t, want, keys, "after %d", processed)
		assert.Equal(t, want != nil, ok, "after %d", processed)
	}
}
