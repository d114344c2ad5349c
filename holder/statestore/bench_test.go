package statestore_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/statestore"
)

// BenchmarkPublish measures the latency of a durable checkpoint in a directory.
func BenchmarkPublish(b *testing.B) {
	for _, size := range []int{1 << 10, 1 << 20, 16 << 20} {
		b.Run(fmt.Sprintf("%dKiB", size>>10), func(b *testing.B) {
			objects, err := statestore.OpenDirectory(b.TempDir())
			require.NoError(b, err)
			h, err := holder.New(newLeases(), holder.Config{Owner: "r", TTL: time.Hour})
			require.NoError(b, err)
			defer h.Close()
			l, err := h.Acquire(b.Context(), testKey)
			require.NoError(b, err)
			state, _, err := statestore.Open(b.Context(), objects, l)
			require.NoError(b, err)
			checkpoint := make([]byte, size)
			b.SetBytes(int64(size))
			for b.Loop() {
				if err := state.Publish(b.Context(), checkpoint); err != nil {
					b.Fatal(err)
				}
			}
			if err := state.GarbageCollect(b.Context()); err != nil {
				b.Fatal(err)
			}
		})
	}
}
