//go:build unix

package tenantdb

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/logtest"
)

func TestUploadLogsAnOutageOnceAMinuteAndItsEnd(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var log logtest.Buffer
		d := &Database{
			manager: &Manager{config: Config{Metrics: NewMetrics(nil)}},
			lease:   newSerialService(t).acquire(acme),
			usable:  t.Context(),
			log:     slog.New(slog.NewTextHandler(&log, nil)),
		}
		outageEnds := time.Now().Add(150 * time.Second)
		failures := 0
		put := func(context.Context) error {
			if time.Now().Before(outageEnds) {
				failures++
				return errors.New("the store is down")
			}
			return nil
		}
		require.NoError(t, d.retry(put))
		require.NoError(t, d.retry(put)) // succeeds immediately, and logs nothing
		require.Equal(t, 3, strings.Count(log.String(), "cannot store the database"))
		require.Equal(t, 1, strings.Count(log.String(), "uploads of the database have resumed"))

		// The metric counts the failures that were not logged, too.
		registry := prometheus.NewRegistry()
		registry.MustRegister(d.manager.config.Metrics.uploadFailures)
		families, err := registry.Gather()
		require.NoError(t, err)
		require.EqualValues(t, failures, families[0].GetMetric()[0].GetCounter().GetValue())
	})
}
