package proxy_test

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy"
)

// leaderProgram is the command of a service that runs it only on the leader. It checks that no two runs overlap.
type leaderProgram struct {
	// start runs before the program listens, and stop after SIGTERM. An error is its exit status.
	start, stop atomic.Pointer[leaderStep]

	mu     sync.Mutex
	runs   []*leaderRun
	opened []string // its other databases
}

func (p *leaderProgram) open(database string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.opened = append(p.opened, database)
}

func (p *leaderProgram) otherDatabases() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.Clone(p.opened)
}

// leaderStep must return when run.ctx ends.
type leaderStep func(run *leaderRun) error

type leaderRun struct {
	proxy.Process
	replica *replica
	ctx     context.Context // until it has exited, or is killed
	crash   context.CancelCauseFunc
	offset  time.Duration // see [service.clockOffset]
}

func setStep(step *atomic.Pointer[leaderStep], f leaderStep) { step.Store(&f) }

func (run *leaderRun) take(step *atomic.Pointer[leaderStep]) error {
	if f := step.Load(); f != nil && *f != nil {
		return (*f)(run)
	}
	return nil
}

// taking returns a step that takes d, unless the run is killed.
func taking(d time.Duration) leaderStep {
	return func(run *leaderRun) error {
		wakeup.Sleep(run.ctx, d)
		return nil
	}
}

// clockOffset changes when the lease clocks jump, as after a pause.
func (s *service) clockOffset() time.Duration {
	return s.clock.Monotonic() - time.Duration(time.Now().UnixNano())
}

func (s *service) runs() []*leaderRun {
	s.program.mu.Lock()
	defer s.program.mu.Unlock()
	return slices.Clone(s.program.runs)
}

// currentRun returns the latest run.
func (s *service) currentRun() *leaderRun {
	runs := s.runs()
	return runs[len(runs)-1]
}

// runLeader is one run of the program.
func (r *replica) runLeader(p proxy.Process) error {
	s := r.s
	run := &leaderRun{Process: p, replica: r, offset: s.clockOffset()}
	run.ctx, run.crash = context.WithCancelCause(r.running)
	defer run.crash(nil)
	s.program.mu.Lock()
	for _, other := range s.program.runs {
		overlaps := other.ctx.Err() == nil && other.offset == run.offset
		assert.False(s, overlaps, "the command runs on %s and %s", other.replica.name, r.name)
	}
	s.program.runs = append(s.program.runs, run)
	s.program.mu.Unlock()

	terminated, terminate := context.WithCancel(run.ctx)
	defer terminate()
	s.tasks.Go(func() { run.guard(terminate) })
	dies := context.AfterFunc(terminated, func() { run.crash(nil) }) // it has no handler for SIGTERM yet
	if err := cmp.Or(run.take(&s.program.start), context.Cause(run.ctx)); err != nil || !dies() {
		return err
	}
	listener, server := r.listen()
	defer server.Close()
	<-terminated.Done()
	_ = listener.Close()
	if run.ctx.Err() != nil {
		return context.Cause(run.ctx)
	}
	return run.take(&s.program.stop)
}

// guard sends the signals, as package supervisor does.
func (run *leaderRun) guard(terminate func()) {
	context.AfterFunc(run.Terminate, terminate)
	context.AfterFunc(run.Kill, func() { run.crash(errKilled) })
	for run.Lease.Held() && run.ctx.Err() == nil {
		wakeup.Sleep(run.Lease.Context(), 250*time.Millisecond)
	}
	terminate()
	if !run.Lease.Ended() {
		wakeup.Sleep(run.ctx, run.Margin/2)
	}
	run.crash(errKilled)
}

func TestLeaderAloneRunsTheCommand(t *testing.T) {
	simulate(t, func(s *service) {
		replicas := s.startElection()
		time.Sleep(time.Minute)
		require.Len(s, s.runs(), 1)
		require.Same(s, replicas[0], s.currentRun().replica)
		require.EqualValues(s, 1, s.currentRun().Lease.Epoch())
		require.NoError(s, replicas[1].stop())
		require.Len(s, s.runs(), 1)
	})
}

func TestLeaderWithCallbacksHasWarmStandbys(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Keys, s.config.Callback = []string{"main"}, "/hook"
		leader, standby := s.start(), s.start()
		require.Equal(s, "200 r1", standby.get("/"))
		require.Equal(s, "200 r2", standby.get("/public/"))
		require.Equal(s, 1, leader.keys())
		require.Empty(s, s.runs())
	})
}

func TestLeaderRejectsKeylessRequests(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Keys = []string{"main"}
		r := s.launch(1, leasetest.NewFaulty(s.memory))
		require.ErrorContains(s, r.stop(), "only the leader runs the command")
	})
}

func closePort(run *leaderRun) {
	listener, _ := run.replica.s.Listen("tcp", run.replica.name+":82") // replaces the program's
	_ = listener.Close()
}

func TestLeaderRunsAgainWithoutARequest(t *testing.T) {
	const hangTimeout = 5 * time.Second
	faults := map[string]func(*leaderRun){
		"crash": func(run *leaderRun) { run.crash(errKilled) },
		"hang": func(run *leaderRun) {
			run.replica.handle("/", func(http.ResponseWriter, *http.Request) { <-run.ctx.Done() })
		},
		"closed port": closePort,
		"fence": func(run *leaderRun) {
			run.replica.store.Partition()
			time.Sleep(run.replica.s.config.TTL)
			run.replica.store.Heal()
		},
	}
	for name, fault := range faults {
		for _, standbys := range []int{0, 2} {
			t.Run(name, func(t *testing.T) {
				simulate(t, func(s *service) {
					s.config.Keys, s.config.Keyless = []string{"main"}, nil
					s.config.HangTimeout = hangTimeout
					replicas := []*replica{s.start()}
					for range standbys {
						replicas = append(replicas, s.start())
					}
					first := s.currentRun()
					fault(first)
					time.Sleep(2 * hangTimeout)
					require.Error(s, first.ctx.Err())
					require.Len(s, s.runs(), 2)
					for _, r := range replicas {
						require.Equal(s, "200 "+s.currentRun().replica.name, r.get("/"))
					}
					require.Len(s, s.runs(), 2)
				})
			})
		}
	}
}

func TestLeaderStartWithoutATimeLimitSaysWhatIsMissing(t *testing.T) {
	testsize.Full(t, "simulates an hour")
	simulate(t, func(s *service) {
		s.logsInfo = true
		s.config.StartTimeout = 0
		setStep(&s.program.start, taking(time.Hour))
		s.config.Health = "/healthz"
		s.config.Keys, s.config.Keyless = []string{"main"}, nil
		leader, standby := s.start(), s.start()
		requireHint := func(hint string) {
			for _, r := range []*replica{leader, standby} {
				response := r.get("/")
				require.Contains(s, response, "503 ")
				require.Contains(s, response, hint)
			}
			require.Contains(s, leader.log.String(), hint)
		}
		leader.handle("healthz", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNotFound) })
		requireHint("must listen on --upstream, or else on $PORT")
		time.Sleep(time.Hour)
		requireHint("waiting for --health, which responds with status 404")

		leader.handlers.Clear()
		require.Equal(s, "200 r1", standby.get("/"))
		require.Len(s, s.runs(), 1)
	})
}

func TestLeaderStartThatStallsLeavesTheKeyToAStandby(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Keys, s.config.Keyless, s.config.Health = []string{"main"}, nil, "/healthz"
		setStep(&s.program.start, taking(5*time.Second))
		sick := s.start()
		sick.handle("healthz", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNotFound) })
		good := s.start()
		require.Regexp(s, "^503 .*--health.*--start-timeout", good.get("/"))
		time.Sleep(s.config.StartTimeout - 40*time.Second)
		require.Len(s, s.runs(), 1)

		require.Regexp(s, "^503 .*--start-timeout.*--health", sick.get("/"))
		time.Sleep(2 * time.Second) // the replica remembers the failure for a second
		require.Equal(s, "200 r2", sick.get("/"))
		require.Len(s, s.runs(), 2)
		require.Regexp(s, "key has failed.*--start-timeout", sick.log.String())
	})
}

// The start of a broken release fails or never ends. A rollback must get the key from either.
func TestLeaderOfABrokenReleaseIsReplacedByARollback(t *testing.T) {
	for hint, broken := range map[string]leaderStep{
		"has ended during its start": func(*leaderRun) error { return errors.New("exit code 1") },
		"does not respond yet":       taking(time.Hour),
	} {
		t.Run(hint, func(t *testing.T) {
			simulate(t, func(s *service) {
				setStep(&s.program.start, func(run *leaderRun) error {
					if run.replica.name == "r3" {
						return nil
					}
					return broken(run)
				})
				s.config.Keys, s.config.Keyless = []string{"main"}, nil
				replicas := []*replica{s.start(), s.start()}
				require.Contains(s, replicas[1].get("/"), hint)
				before := len(s.runs())
				time.Sleep(time.Minute)
				require.LessOrEqual(s, len(s.runs())-before, 2*60, "each replica backs off for at least a second")

				good := s.start()
				for _, r := range replicas {
					require.Less(s, timed(func() { require.NoError(s, r.stop()) }), maxShutdownTime)
				}
				require.Equal(s, "200 r3", good.get("/"))
			})
		})
	}
}

func TestLeaderThatLeavesDuringItsStartPassesItsRequestsOn(t *testing.T) {
	simulate(t, func(s *service) {
		setStep(&s.program.start, taking(time.Hour))
		s.config.Keys, s.config.Keyless = []string{"main"}, nil
		leader, _ := s.start(), s.start()
		setStep(&s.program.start, nil)
		waiting := leader.begin("/")
		require.NoError(s, leader.stop())
		require.Equal(s, "200 r2", <-waiting)
	})
}

func TestLeaderThatIsFencedDuringItsStartPassesItsRequestsOn(t *testing.T) {
	simulate(t, func(s *service) {
		setStep(&s.program.start, taking(time.Hour))
		s.config.Keys, s.config.Keyless = []string{"main"}, nil
		leader := s.start()
		setStep(&s.program.start, nil)
		waiting := leader.begin("/")
		leader.store.Partition()
		time.Sleep(s.config.TTL)
		leader.store.Heal()
		require.Equal(s, "200 r1", <-waiting)
	})
}

// The standby asks the leader again and again, and must not begin an attempt that its own shutdown then cuts.
func TestLeaderStartThatOutlastsAStandbyLeavesNoOutcomeUnknown(t *testing.T) {
	simulate(t, func(s *service) {
		setStep(&s.program.start, taking(time.Hour))
		s.config.Keys, s.config.Keyless = []string{"main"}, nil
		_, standby := s.start(), s.start()
		var responses []<-chan string
		for range 20 { // their attempts are 10 ms apart
			responses = append(responses, standby.begin("/"))
		}
		require.NoError(s, standby.stop())
		for _, response := range responses {
			require.Contains(s, <-response, "503 ")
		}
	})
}

func TestLeaderGetsSIGTERMAfterItsRequestsAndSIGKILLAfterTheDrainTimeout(t *testing.T) {
	simulate(t, func(s *service) {
		replicas := s.startElection()
		leader, run := replicas[0], s.currentRun()
		setStep(&s.program.stop, taking(time.Hour))
		request := leader.begin("/wait?12s")
		leader.signal()
		<-run.Terminate.Done()
		require.Equal(s, "200 r1", <-request)

		setStep(&s.program.start, taking(8*time.Second))
		waiting := leader.begin("/")
		require.InDelta(s, s.config.DrainTimeout, timed(func() { <-run.ctx.Done() }), float64(100*time.Millisecond))
		require.Regexp(s, "200 r[23]", <-waiting)
		require.NoError(s, leader.stop())
		setStep(&s.program.stop, nil)
	})
}

// SIGKILL does not end a process that is blocked in the kernel.
func TestLeaderThatSurvivesSIGKILLLosesItsLeaseByExpiry(t *testing.T) {
	simulate(t, func(s *service) {
		replicas := s.startElection()
		unblock := make(chan struct{})
		setStep(&s.program.stop, func(*leaderRun) error {
			setStep(&s.program.stop, nil)
			<-unblock
			return nil
		})
		first := s.currentRun()
		replicas[0].signal()
		<-first.Kill.Done()
		<-first.Lease.Context().Done()
		time.Sleep(s.config.TTL / 2)
		require.Len(s, s.runs(), 1, "the lease must not be released")
		require.Regexp(s, "200 r[23]", replicas[1].get("/"))
		close(unblock)
	})
}

func TestLeaderStartThatSurvivesSIGKILLLosesItsLeaseByExpiry(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Keys, s.config.Keyless = []string{"main"}, nil
		setStep(&s.program.start, func(*leaderRun) error {
			setStep(&s.program.start, nil)
			<-s.Context().Done()
			return nil
		})
		s.start()
		s.start()
		<-s.currentRun().Lease.Context().Done() // after the start timeout
		time.Sleep(s.config.TTL / 2)
		require.Len(s, s.runs(), 1, "the lease must not be released")
	})
}

func TestLeaderWhoseExitIsUnprovenKeepsItsPortOpenUntilItsLeaseExpires(t *testing.T) {
	simulate(t, func(s *service) {
		s.hidesProcesses = true
		replicas := s.startElection()
		first := s.currentRun()
		replicas[0].signal()
		<-first.ctx.Done()
		time.Sleep(s.config.TTL - s.config.TTL/5)
		require.Len(s, s.runs(), 1, "the lease must not be released")
		require.Regexp(s, "200 r[23]", replicas[0].get("/"))
	})
}

func TestLeaderThatClosesItsPortIsToldOfHealth(t *testing.T) {
	simulate(t, func(s *service) {
		leader := s.startElection()[0]
		closePort(s.currentRun())
		time.Sleep(5 * time.Second)
		require.Contains(s, leader.log.String(), "set --health")
	})
}

func TestLeaderFailuresAreCountedAcrossInstances(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Keys, s.config.Keyless, s.hidesProcesses = []string{"main"}, nil, true
		setStep(&s.program.start, func(run *leaderRun) error {
			if run.Lease.Epoch() == 1 {
				return errKilled
			}
			return nil
		})
		r := s.start()
		time.Sleep(time.Minute)
		s.currentRun().crash(errKilled)
		time.Sleep(time.Minute)
		r.store.Partition() // a fence is no fault of the command
		time.Sleep(s.config.TTL)
		r.store.Heal()
		time.Sleep(time.Minute)
		require.Len(s, s.runs(), 4)
		require.Contains(s, r.get(":81/metrics"), "\nleasenode_proxy_command_failures_total 2\n")
	})
}

func TestLeaderThatClosesItsPortGetsNoAdviceToSetWhatIsSet(t *testing.T) {
	simulate(t, func(s *service) {
		s.config.Health = "/healthz"
		leader := s.startElection()[0]
		closePort(s.currentRun())
		time.Sleep(s.config.TTL)
		require.Contains(s, leader.log.String(), "has closed its port")
		require.NotContains(s, leader.log.String(), "set --health")
	})
}

func TestLeaderStartThatIsSlowLogsNoWarning(t *testing.T) {
	simulate(t, func(s *service) {
		s.logsInfo = true
		s.config.Keys, s.config.Keyless, s.config.Health = []string{"main"}, nil, "/healthz"
		setStep(&s.program.start, taking(5*time.Second))
		r := s.start()
		r.handle("healthz", func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusServiceUnavailable) })
		time.Sleep(20 * time.Second)
		r.handlers.Clear()
		require.Equal(s, "200 r1", r.get("/"))
		require.Regexp(s, "(?s)does not respond yet.*waiting for --health.*503.*the command has started", r.log.String())
		require.NotContains(s, r.log.String(), "WARN")
	})
}
