package pace

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRecordCountsAtItsLastByte(t *testing.T) {
	var stream []byte
	var sizeEndingAt []int
	for _, payload := range []int{300, 0, 1, 20} {
		record := append([]byte{22, 3, 3, byte(payload >> 8), byte(payload)}, make([]byte, payload)...)
		stream = append(stream, record...)
		sizeEndingAt = slices.Concat(sizeEndingAt, make([]int, len(record)-1), []int{len(record)})
	}
	for readSize := 1; readSize <= len(stream); readSize++ {
		var r records
		for from := 0; from < len(stream); from += readSize {
			to, want := min(from+readSize, len(stream)), 0
			for _, size := range sizeEndingAt[from:to] {
				want += size
			}
			got, handshake := r.advance(stream[from:to])
			require.Equal(t, want, got)
			require.Equal(t, want > 0, handshake)
		}
	}
}
