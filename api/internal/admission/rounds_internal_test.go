package admission

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// slowRounds returns limiters that start four connections per second.
func slowRounds() *FlowLimiters {
	l := NewFlowLimiters(NewThrottledCalls())
	l.rounds = rounds{size: 4, gosched: func() { time.Sleep(time.Second) }}
	return l
}

// 40 connections without a lease are waiting when 40 holders arrive. The holders overtake all but a few of them.
func TestRoundsServeHoldersFirst(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := slowRounds()
		turns := make([]Turn, 80)
		for i := range turns {
			if i == 40 { // the earlier ones have lost their leases by then
				time.Sleep(holderTime)
			}
			turns[i].NoteHolder()
		}

		waited := make([]time.Duration, len(turns))
		began := time.Now()
		var all sync.WaitGroup
		for i := range turns {
			all.Go(func() {
				l.AwaitTurn(&turns[i])
				waited[i] = time.Since(began)
			})
			synctest.Wait()
		}
		all.Wait()

		others, holders := waited[:40], waited[40:]
		require.LessOrEqual(t, slices.Max(holders), 12*time.Second, "the last holder")
		require.Equal(t, 20*time.Second, slices.Max(others), "the last of all")
		require.Less(t, others[4], slices.Max(holders), "the first of the others that had to wait")
	})
}

// TLS returns one record per read. A call and its cancellation must not end up in different rounds.
func TestTurnCoversConsecutiveReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := slowRounds()
		var turn Turn
		began := time.Now()
		for range 100 {
			l.AwaitTurn(&turn)
		}
		require.Zero(t, time.Since(began))
	})
}
