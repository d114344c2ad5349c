package wakeup_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

func TestAwaitPrefersTheEndedContext(t *testing.T) {
	ready := make(chan struct{})
	close(ready)
	ctx, cancel := context.WithCancel(t.Context())
	assert.True(t, wakeup.Await(ctx, ready))
	cancel()
	for range 100 { // select chooses at random
		assert.False(t, wakeup.Await(ctx, ready))
	}
}

func TestSleepEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		assert.True(t, wakeup.Sleep(ctx, 2*time.Second))
		assert.Equal(t, 2*time.Second, time.Since(began))
		assert.False(t, wakeup.Sleep(ctx, 2*time.Second))
		assert.Equal(t, 3*time.Second, time.Since(began))
	})
}
