package local

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestLargeTasksTakeTurnsAndSmallOnesDoNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		processors := make(Processors, 1)
		ctx := processors.Limit(t.Context())
		large, other := beginTurns(ctx), beginTurns(ctx)
		large.use(turnBytes)
		other.use(turnBytes - 1)
		go func() {
			defer other.end()
			other.use(1)
			time.Sleep(time.Second)
		}()
		synctest.Wait()
		began := time.Now()
		large.use(turnBytes)
		require.Equal(t, time.Second, time.Since(began))
		large.end()
		large.use(turnBytes)
		require.Empty(t, processors)
	})
}
