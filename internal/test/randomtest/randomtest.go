// Package randomtest checks that request IDs come from crypto/rand.
//
// The cluster takes a repeated request ID for a retry, so two processes that generate the same one share a grant. A
// counter, the time and a seeded generator can all repeat, although the IDs of one process look distinct.
package randomtest

import (
	"context"
	"crypto/rand"
	"strings"
	"testing"
	"testing/cryptotest"

	"github.com/leasenode/leasenode/lease"
)

// Recorder is a store that records the request ID of each acquire. Acquires must not overlap.
type Recorder struct {
	lease.Store
	IDs []string
}

// Acquire implements [lease.Store].
func (r *Recorder) Acquire(ctx context.Context, req lease.AcquireRequest) (lease.Result, error) {
	r.IDs = append(r.IDs, req.RequestID)
	return r.Store.Acquire(ctx, req)
}

// Predict makes crypto/rand deterministic until the test ends, which must not be parallel. The returned function fails
// the test unless ids has want distinct values, and each is a [rand.Text] from after the call of Predict.
func Predict(t *testing.T) (check func(want int, ids []string)) {
	t.Helper()
	cryptotest.SetGlobalRandom(t, 1)
	var stream strings.Builder // each character stands for a byte, so other readers only shift an ID within it
	for range 1000 {
		stream.WriteString(rand.Text())
	}
	cryptotest.SetGlobalRandom(t, 1)

	return func(want int, ids []string) {
		t.Helper()
		const textLength = 26
		distinct := map[string]bool{}
		for _, id := range ids {
			distinct[id] = true
			if len(id) < textLength || !strings.Contains(stream.String(), id) {
				t.Errorf("request ID %q is not from crypto/rand.Text", id)
			}
		}
		if len(distinct) != want {
			t.Errorf("request IDs = %q, want %d distinct ones", ids, want)
		}
	}
}
