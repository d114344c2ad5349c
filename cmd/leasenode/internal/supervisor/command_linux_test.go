package supervisor

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// TestMain stands in for "leasenode guard IN OUT GRACE -- COMMAND...", because [Command.Run] starts its own binary.
func TestMain(m *testing.M) {
	if tty, err := os.Open("/dev/tty"); err == nil { // a guard must not pass the developer's terminal to its command
		_ = unix.IoctlSetInt(int(tty.Fd()), unix.TIOCNOTTY, 0)
		_ = tty.Close()
	}
	if len(os.Args) < 2 || os.Args[1] != "guard" {
		os.Exit(m.Run())
	}
	in, _ := strconv.Atoi(os.Args[2])
	out, _ := strconv.Atoi(os.Args[3])
	grace, _ := time.ParseDuration(os.Args[4])
	guard := Guard{In: uintptr(in), Out: uintptr(out), Grace: grace, Args: os.Args[6:], Env: os.Environ()}
	if err := guard.Run(); err != nil {
		panic(err)
	}
}

// fakeLease has the time of its Watchdog left until it is fenced.
type fakeLease struct {
	Watchdog
	ctx    context.Context
	fence  context.CancelCauseFunc
	paused atomic.Pointer[func()] // runs before each response to the guard
}

func newFakeLease(remaining time.Duration) *fakeLease {
	l := &fakeLease{Watchdog: Watchdog(remaining)}
	l.ctx, l.fence = context.WithCancelCause(context.Background())
	return l
}

func (l *fakeLease) Context() context.Context { return l.ctx }
func (l *fakeLease) Check() error             { return context.Cause(l.ctx) }
func (l *fakeLease) Ended() bool              { return true }

func (l *fakeLease) Remaining() time.Duration {
	if pause := l.paused.Load(); pause != nil {
		(*pause)()
	}
	if l.Check() != nil {
		return 0
	}
	return l.Watchdog.Remaining()
}

// job is a command that has started a daemon, which has left its process group. Both ignore SIGTERM.
type job struct {
	lease                  *fakeLease
	guard, command, daemon int
	result                 chan error // of Run
}

// startJob returns nil if the lease has run out before the job was ready.
func startJob(t *testing.T, remaining time.Duration) *job {
	const script = `trap '' TERM; setsid sh -c 'echo $1 $PPID $$ >"$0"; exec sleep 3000' "$0" $PPID & exec sleep 3000`
	file := filepath.Join(t.TempDir(), "pids")
	c := Command{
		Args:   []string{"sh", "-c", script, file},
		Margin: 40 * time.Millisecond,
		Grace:  20 * time.Millisecond,
		Print:  func(string, ...any) {},
	}
	j := &job{lease: newFakeLease(remaining), result: make(chan error, 1)}
	go func() {
		_, err := c.Run(j.lease, &Signals{})
		j.result <- err
	}()
	polltest.Eventually(t, polltest.Limit(), "the job starts or ends", func() bool {
		text, _ := os.ReadFile(file)
		_, err := fmt.Sscanf(string(text), "%d %d %d\n", &j.guard, &j.command, &j.daemon)
		return err == nil || len(j.result) > 0
	})
	if j.daemon == 0 {
		return nil
	}
	return j
}

func (j *job) isGone() bool {
	return syscall.Kill(j.command, 0) != nil && syscall.Kill(j.daemon, 0) != nil
}

// lock releases its key when Run returns, so no process may be left then, however the run has ended.
func TestRunEndsEveryProcess(t *testing.T) {
	const short, long = 100 * time.Millisecond, time.Hour // with a long lease, its deadline cannot end the job
	expire := func(j *job) { j.lease.fence(&lease.FencedError{Reason: lease.ReasonExpiredLocally}) }
	lose := func(j *job) { j.lease.fence(&lease.FencedError{Reason: lease.ReasonLost}) }
	endCommand := func(j *job) { _ = syscall.Kill(j.command, syscall.SIGKILL) }
	killGuard := func(j *job) { _ = syscall.Kill(j.guard, syscall.SIGKILL) }
	pauseGuard := func(j *job) { _ = syscall.Kill(j.guard, syscall.SIGSTOP) }
	pauseLock := func(j *job) {
		j.lease.paused.Store(new(func() { assert.Eventually(t, j.isGone, polltest.Limit(), time.Millisecond) }))
	}
	for name, test := range map[string]struct {
		remaining time.Duration
		events    []func(*job)
	}{
		"command exits":            {long, []func(*job){endCommand}},
		"guard dies":               {long, []func(*job){killGuard}},
		"lock is paused":           {short, []func(*job){pauseLock}},
		"expired":                  {short, []func(*job){expire}},
		"expired, guard is paused": {short, []func(*job){pauseGuard, expire}},
		"lost":                     {long, []func(*job){lose}},
		"lost, guard is paused":    {long, []func(*job){pauseGuard, lose}},
	} {
		t.Run(name, func(t *testing.T) {
			var j *job
			for remaining := test.remaining; j == nil; remaining *= 2 { // a busy machine needs a longer lease
				require.Less(t, remaining, 2*long, "the job does not start")
				j = startJob(t, remaining)
			}
			defer killAll(0) // after a failure
			for _, event := range test.events {
				event(j)
			}
			polltest.Eventually(t, polltest.Limit(), "Run returns", func() bool { return len(j.result) > 0 })
			require.Error(t, <-j.result)
			require.True(t, j.isGone(), "a process has outlived the run")
		})
	}
}

func TestRunStartsNothingWithoutTheLease(t *testing.T) {
	file := filepath.Join(t.TempDir(), "started")
	c := Command{Args: []string{"touch", file}, Grace: time.Hour, Print: t.Logf}
	started, err := c.Run(Watchdog(0), &Signals{})
	require.ErrorAs(t, err, new(*StoppedError))
	require.False(t, started)
	require.NoFileExists(t, file)
}

// The guard gets the exact grace period. If it hangs, lock steps in after that, but before the margin is over.
func TestGuardAndBackstopFitInEveryMargin(t *testing.T) {
	for _, margin := range []time.Duration{20 * ms, 20200 * time.Microsecond, 2 * time.Second, 5 * time.Hour} {
		g, err := Command{Args: []string{"true"}, Margin: margin, Grace: margin / 2}.startGuard(Watchdog(0))
		require.NoError(t, err)
		g.join()
		require.Equal(t, (margin / 2).String(), g.cmd.Args[4])
		for _, remaining := range []time.Duration{4 * margin, margin, 1} {
			g.backstop.record(start, remaining)
			require.Equal(t, remaining+margin*3/4, g.backstop.left(start), "margin %v", margin)
			require.Equal(t, margin*3/4, g.backstop.leftAfterLoss(start), "margin %v", margin)
			require.Zero(t, g.backstop.leftAfterLoss(start+remaining+margin*3/4), "margin %v", margin)
		}
	}
}

// TestClockIsBootTime, in package holder, shows that this type of clock counts a suspend.
func TestClockOfLockCountsSuspend(t *testing.T) {
	g, err := Command{Args: []string{"true"}}.startGuard(Watchdog(0))
	require.NoError(t, err)
	defer g.join()
	require.IsType(t, holder.NewClock(), g.clock)
}

// While the guard reads from its pipe, a bubble is like a suspend: Go's clock and timers stand still, but boot time
// passes. So only a clock that counts a suspend shows that a lease of 1 ns has run out.
func TestClockOfTheGuardCountsSuspend(t *testing.T) {
	signal.Notify(make(chan os.Signal, 1), syscall.SIGUSR1) // starts the goroutines of os/signal outside the bubble
	defer signal.Reset()
	synctest.Test(t, func(t *testing.T) {
		fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
		require.NoError(t, err)
		timeout := syscall.NsecToTimeval(int64(polltest.Limit())) // in real time: a guard on Go's clock may never poll
		require.NoError(t, syscall.SetsockoptTimeval(fds[0], syscall.SOL_SOCKET, syscall.SO_RCVTIMEO, &timeout))
		out, err := syscall.Dup(fds[1])
		require.NoError(t, err)
		conn := os.NewFile(uintptr(fds[0]), "guard")
		defer conn.Close()
		guard := Guard{In: uintptr(fds[1]), Out: uintptr(out), Args: []string{"/no/such/command"}}
		go func() {
			assert.NoError(t, guard.Run())
			_ = syscall.Shutdown(fds[0], syscall.SHUT_RDWR)
		}()

		_, err = conn.Read(make([]byte, 100)) // msgPoll
		require.NoError(t, err)
		message{kind: msgRemaining, number: 1}.send(conn)
		reports, err := io.ReadAll(conn)
		require.NoError(t, err)
		require.Contains(t, string(reports), msgFenced, "the guard has tried to start the command")
	})
}
