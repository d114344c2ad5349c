package main

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/jepsen-like/internal/faulty"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

func TestEvidenceTimeoutIgnoresRecoveryFlag(t *testing.T) {
	for _, recovery := range []time.Duration{time.Second, time.Hour} {
		r := &chaosRun{recovery: recovery, recorder: history.NewRecorder(nil)}
		r.recorder.AddRecovery(history.Recovery{Node: "n1", Healed: 1, Served: 2})
		assert.Equal(t, maxEvidenceWait, r.evidenceTimeout())

		r.broken = faulty.DropsEntry
		assert.Equal(t, brokenTimeout, r.evidenceTimeout(), "with an injected bug")

		r.broken = ""
		r.recorder.AddRecovery(history.Recovery{Node: "n2", Healed: 1, Served: -1})
		assert.Equal(t, brokenTimeout, r.evidenceTimeout(), "after a node has failed to recover")
	}
}
