package proxy_test

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func (s *service) startWithPriority(priority int) *replica {
	s.config.Keys, s.config.Keyless, s.config.Priority = []string{"main"}, nil, priority
	return s.start()
}

func TestPriorityIsValidated(t *testing.T) {
	for priority, want := range map[int]string{-1: "0 to 100", 101: "0 to 100", 1: "without --key main, because"} {
		simulate(t, func(s *service) {
			s.config.Priority = priority
			require.ErrorContains(s, s.launch(1, leasetest.NewFaulty(s.memory)).stop(), want)
		})
	}
}

func TestPreferredReplicaLeadsAgainAfterEachRestart(t *testing.T) {
	inEveryMode(t, func(s *service) {
		s.logsInfo = true
		entry, second := s.startWithPriority(0), s.startWithPriority(1)
		var client sync.WaitGroup
		defer client.Wait()
		running, stop := context.WithCancel(s.Context())
		defer stop()
		client.Go(func() {
			for wakeup.Sleep(running, 250*time.Millisecond) {
				assert.Regexp(s, "^200 ", entry.get("/"))
			}
		})

		for range 4 {
			preferred := s.startWithPriority(2)
			time.Sleep(14 * time.Second)
			require.Equal(s, "200 "+preferred.name, entry.get("/"))
			require.NoError(s, preferred.stop())
			require.Equal(s, "200 "+second.name, entry.get("/"), "a drain chooses the highest priority")
		}
		require.Contains(s, second.get(":81/metrics"), `leasenode_replica_moves_total{reason="priority"} 3`)
		require.Contains(s, second.log.String(), "handing over to a replica with a higher priority")
		require.NotContains(s, second.log.String(), "delaying")
	})
}

// A failure that is slow to notice suspends the priority for 100 times as long, with any number of standbys, and so costs
// 1% of the time. For a quick one, the leader doubles its wait; package failback simulates a day of that.
func TestBrokenPreferredReplicaIsTriedRarely(t *testing.T) {
	const served = 8 * time.Second
	for name, c := range map[string]struct {
		start    leaderStep
		within   time.Duration
		attempts int
		logged   string
	}{
		"start hangs": {taking(time.Hour), 6 * time.Minute, 1, `suspending this replica's priority.* wait=8h2\dm`},
		"hangs": {func(run *leaderRun) error {
			time.AfterFunc(served, func() {
				run.replica.handle("/", func(http.ResponseWriter, *http.Request) { <-run.ctx.Done() })
			})
			return nil
		}, 3 * time.Minute, 1, `suspending this replica's priority.* wait=1h40m0s`},
		"start fails": {func(*leaderRun) error { return errors.New("exit code 1") }, 3 * time.Minute, 4, `delaying.* wait=2m40s`},
		"crashes": {func(run *leaderRun) error {
			time.AfterFunc(served, func() { run.crash(errKilled) })
			return nil
		}, 4 * time.Minute, 4, `delaying.* wait=2m40s`},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(s *service) {
				s.logsInfo = true
				standby := s.startWithPriority(0)
				preferred := s.startWithPriority(1)
				setStep(&s.program.start, func(run *leaderRun) error {
					if run.replica == preferred {
						return c.start(run)
					}
					return nil
				})
				time.Sleep(c.within)
				require.Len(s, s.runs(), 1+2*c.attempts)
				require.Equal(s, "200 "+standby.name, preferred.get("/"))
				require.Regexp(s, c.logged, standby.log.String()+preferred.log.String())
			})
		})
	}
}

func TestPriorityStaysSuspendedWhenAHungSidecarRecovers(t *testing.T) {
	simulate(t, func(s *service) {
		s.sidecar = true
		preferred := s.startWithPriority(1)
		require.Equal(s, "200 "+preferred.name, preferred.get("/"))
		standby := s.startWithPriority(0)
		hung, recovers := context.WithTimeout(s.Context(), 90*time.Second)
		defer recovers()
		preferred.handle("/", func(http.ResponseWriter, *http.Request) { <-hung.Done() })
		preferred.get("/")
		<-hung.Done()
		time.Sleep(time.Minute)
		require.Regexp(s, `suspending this replica's priority.* wait=1h40m0s`, preferred.log.String())
		require.Equal(s, "200 "+standby.name, preferred.get("/"))
	})
}
