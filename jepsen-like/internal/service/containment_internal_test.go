package service

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// Each character is a round that takes a second: "." succeeds, and "x" fails. The limit is 4 s.
func TestRecoveryTimeCountsFromTheLastFailure(t *testing.T) {
	const failed = 0
	for results, seconds := range map[string]float64{
		"......": 1, ".xx...": 4, "xxxx..": failed, "xxxxxx": failed, "x....x": failed,
	} {
		rounds := make([]round, len(results))
		for i, result := range results {
			rounds[i].ended = time.Duration(i+1) * time.Second
			if result == 'x' {
				rounds[i].err = ErrNotServed
			}
		}
		took, err := recoveryTime(rounds, 4*time.Second)
		assert.Equal(t, seconds, took.Seconds(), results)
		assert.Equal(t, seconds == failed, err != nil, results)
	}
}
