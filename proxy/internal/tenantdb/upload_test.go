//go:build unix

package tenantdb

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/logtest"
)

func TestUploadLogsAnOutageOnceAMinuteAndItsEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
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

// A large commit causes an upload and then a checkpoint. A request commits during one of them, but responds only after
// both, so that nothing else asks for the upload of its commit. The next owner must have that commit.
func TestCommitAroundACheckpointIsStoredBeforeItsResponse(t *testing.T) {
	for _, during := range []string{"upload", "checkpoint"} {
		t.Run(during, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var paused atomic.Bool
				resumed, resume := context.WithCancel(t.Context())
				defer resume()
				pause := func(string) {
					if paused.Load() {
						<-resumed.Done()
					}
				}
				r := newSerialService(t).replica(func(c *Config) {
					c.Store.objects.Store = hookedStore{c.Store.objects.Store, pause}
				})
				o := r.start(acme).write("a")
				synctest.Wait()
				paused.Store(true)

				o.exec("CREATE TABLE large AS SELECT zeroblob(?)", (checkpointFrames+10)*4096)
				require.NoError(t, o.BeginRequest(t.Context()))
				o.exec("BEGIN; SELECT count(*) FROM notes") // keeps a checkpoint from completing
				large := o.Barrier()
				if during == "checkpoint" {
					resume()
					require.NoError(t, large.Wait(t.Context()))
				}
				synctest.Wait()
				require.Equal(t, during == "checkpoint", !o.requests.TryAcquire(0), "a checkpoint waits for the request")
				o.exec("INSERT INTO notes VALUES ('b'); COMMIT")
				o.EndRequest()
				resume()
				synctest.Wait()

				o.flush()
				require.Equal(t, "ab", r.start(acme).notes())
			})
		})
	}
}
