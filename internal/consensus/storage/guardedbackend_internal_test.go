package storage

import (
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
)

// A call that has panicked first marks the backend as broken, and then trips the fail-stop. This is the state between.
func TestWriteFailsAsSoonAsAnotherCallHasPanicked(t *testing.T) {
	cfg := Config{Logger: hclog.NewNullLogger(), OnFailure: func(error) {}}
	g := &guardedBackend{failStop: newFailStop(cfg, newMetrics(prometheus.NewRegistry()))}
	_, cause := protect(LogFile, func() error { panic("page 7") })
	g.broken.Store(&cause)
	require.ErrorIs(t, g.Write(LogChange{}), cause)
}
