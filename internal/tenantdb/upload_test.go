package tenantdb

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease"
)

func TestUploadLogsAnOutageOnceAMinuteAndItsEnd(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var log logtest.Buffer
		d := &Database{
			manager: &Manager{config: Config{Metrics: NewMetrics(nil), Clock: lease.NewSystemClock()}},
			usable:  t.Context(),
			log:     slog.New(slog.NewTextHandler(&log, nil)),
		}
		outageEnds := time.Now().Add(150 * time.Second)
		put := func() error {
			if time.Now().Before(outageEnds) {
				return errors.New("the store is down")
			}
			return nil
		}
		require.NoError(t, d.retry(put))
		require.NoError(t, d.retry(put)) // succeeds at once, and logs nothing
		require.Equal(t, 3, strings.Count(log.String(), "cannot store the database"))
		require.Equal(t, 1, strings.Count(log.String(), "uploads of the database have resumed"))
	})
}
