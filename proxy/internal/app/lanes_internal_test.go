package app

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestLanesAreLimitedAndSharedEvenly(t *testing.T) {
	ls := newLanes(nil, 64<<10)
	keys := map[*lane]int{}
	for i := range 3 * maxLanes {
		keys[ls.enter(fmt.Sprint(i))]++
	}
	require.Len(t, keys, maxLanes)
	for _, n := range keys {
		require.Equal(t, 3, n)
	}

	// A key keeps its lane until its last call has ended.
	kept := ls.enter("0")
	for i := range 3 * maxLanes {
		ls.leave(fmt.Sprint(i))
	}
	require.Len(t, ls.byKey, 1)
	require.NotSame(t, kept, ls.enter("other"))
	require.Same(t, kept, ls.enter("0"))
}
