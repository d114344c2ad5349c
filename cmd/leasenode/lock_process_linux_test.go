package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/supervisor"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// TestLock runs commands under lock on a real cluster.
//
// Three processes take part. "lock" renews the lease. Its child, the "guard", runs the command and enforces the
// deadlines. The command is a shell script. In a typical subtest:
//
//	l := d.lock(t, key, "echo $$ >self; ...")  // starts lock with a script that writes its PID to the file "self"
//	l.pid(t, "self")                           // waits for that file, and so for the script to start
//	l.awaitExit(t, code, messages...)          // checks the exit code of lock, and parts of its stderr
func TestLock(t *testing.T) {
	t.Parallel()
	d := startDev(t, 3)
	for name, test := range map[string]func(*testing.T, *devCluster){
		"environment and exit": lockPassesEnvironmentAndExitCode,
		"mutual exclusion":     lockMutualExclusion,
		"slots":                lockSlots,
		"quiet":                lockQuiet,
		"killed":               lockKilled,
		"guard killed":         lockGuardKilled,
		"stopped":              lockStopped,
		"signals before start": lockSignalsBeforeStart,
		"drains":               lockDrains,
		"evicted":              lockEvicted,
		"sd_notify":            lockNotifies,
		"leftovers":            lockLeftovers,
		"leftovers may finish": lockLeftoversFinish,
		"lost":                 lockLost,
		"manual release":       lockManualRelease,
		"cannot be executed":   lockNotExecutable,
		"in a terminal":        lockTerminal,
		"from the background":  lockForeground,
		"shared terminal":      lockSharesTerminal,
		"Ctrl-C in a script":   lockInterruptsScript,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, d)
		})
	}
}

// lockProcess is a running lock whose command is a shell script.
type lockProcess struct {
	*program
	key string
	dir string
}

// lock runs a script under the lock of a key, in its own directory.
func (d *devCluster) lock(t *testing.T, key, script string, flags ...string) *lockProcess {
	t.Helper()
	return startLock(t, d.endpoints(), key, script, flags...)
}

// startLock is [devCluster.lock] for any endpoints.
func startLock(t *testing.T, endpoints, key, script string, flags ...string) *lockProcess {
	t.Helper()
	l := &lockProcess{key: key, dir: t.TempDir()}
	args := append([]string{"lock", key, "--endpoints", endpoints, "--ttl", "1h"}, flags...)
	l.program = launch(t, append(args, "--", "sh", "-c", "cd "+quote.ShellWord(l.dir)+"\n"+script)...)
	t.Cleanup(func() {
		if t.Failed() {
			l.killScripts()
		}
	})
	return l
}

// killScripts kills the processes whose PIDs the script recorded. They would keep the output open
// and block the test.
func (l *lockProcess) killScripts() {
	files, err := filepath.Glob(filepath.Join(l.dir, "*"))
	if err != nil {
		return
	}
	for _, file := range files {
		if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
			continue // reading a FIFO would block
		}
		text, err := os.ReadFile(file)
		if pid, parseErr := strconv.Atoi(strings.TrimSpace(string(text))); err == nil && parseErr == nil && pid > 1 {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}

// pid returns the PID that the script writes to a file.
func (l *lockProcess) pid(t *testing.T, name string) int {
	t.Helper()
	pid := 0
	polltest.Eventually(t, waitTimeout, l.key+" writes "+name, func() bool {
		text, err := os.ReadFile(filepath.Join(l.dir, name))
		line, whole := strings.CutSuffix(string(text), "\n")
		if err != nil || !whole {
			return false
		}
		pid, err = strconv.Atoi(line)
		return err == nil
	})
	return pid
}

// awaitExit waits until lock has exited, and checks its exit code and output.
func (l *lockProcess) awaitExit(t *testing.T, code int, messages ...string) outcome {
	t.Helper()
	got := l.finish(t)
	assert.Equal(t, code, got.code, "exit code")
	for _, want := range messages {
		assert.Contains(t, got.stderr, want)
	}
	return got
}

// awaitOutput waits for output of the command or of lock.
func (l *lockProcess) awaitOutput(t *testing.T, what string) {
	t.Helper()
	polltest.Eventually(t, waitTimeout, l.key+" prints "+what, func() bool {
		return strings.Contains(l.stdout.String(), what) || strings.Contains(l.stderr.String(), what)
	})
}

// assertFree checks that the key is free.
func (d *devCluster) assertFree(t *testing.T, key string) {
	t.Helper()
	var r recordJSON
	d.runJSON(t, &r, "get", key)
	assert.Equal(t, int64(0), r.RemainingMS, "remaining of "+key)
}

func assertExited(t *testing.T, what string, pid int) {
	t.Helper()
	if !processExited(pid) {
		t.Errorf("%s (PID %d) is still running", what, pid)
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
}

const (
	// forkingScript records the PIDs of its guard, of a child, of a daemon that leaves the process group, and its own.
	forkingScript = "echo $PPID >guard; sleep 3000 & echo $! >child; " +
		"setsid sleep 3000 & echo $! >daemon; echo $$ >self; wait\n"
	// beats touches the file "beat" in a loop, which shows that the script runs.
	beats = "while :; do : >beat; sleep 0.05; done\n"
	// ignoreTermScript only prints a SIGTERM that it receives, and beats until it is killed.
	ignoreTermScript = "trap 'echo SIGTERM' TERM; echo $PPID >guard; echo $$ >self; " + beats
)

// reportOverlap returns a script for the next owner, which prints "overlap" if the process pid is still alive.
func reportOverlap(pid int) string { return fmt.Sprintf(`if kill -0 %d; then echo overlap; fi`, pid) }

// forkedPIDs waits for the PIDs that forkingScript records, and returns them by name.
func (l *lockProcess) forkedPIDs(t *testing.T) map[string]int {
	t.Helper()
	pids := map[string]int{}
	for _, name := range []string{"guard", "child", "daemon", "self"} {
		pids[name] = l.pid(t, name)
	}
	return pids
}

func lockPassesEnvironmentAndExitCode(t *testing.T, d *devCluster) {
	l := d.lock(t, "passes", `echo $LEASENODE_KEY $LEASENODE_EPOCH; exit 7`)
	got := l.awaitExit(t, 7)
	assert.Equal(t, "passes 1\n", got.stdout, "output")
	d.assertFree(t, "passes")

	l = d.lock(t, "passes", `exit 0`, "-o", "json", "--wait", "0s", "--owner", "me")
	assert.Equal(t, outcome{exitOK, "", ""}, l.finish(t), "an uncontended run is silent")
	var r recordJSON
	d.runJSON(t, &r, "get", "passes")
	assert.Equal(t, "me", r.Owner, "owner")
}

// lockQuiet checks that with --quiet only the command writes to standard error, also
// after a wait.
func lockQuiet(t *testing.T, d *devCluster) {
	first := d.lock(t, "quiet", `mkfifo go; echo $$ >self; read line <go`, "--quiet")
	first.pid(t, "self")
	second := d.lock(t, "quiet", `echo mine >&2; exit 3`, "--quiet")
	third := d.lock(t, "quiet", `exit 0`) // reports waiting, by which time the second waits too
	third.awaitOutput(t, `waiting for "quiet"`)
	require.NoError(t, os.WriteFile(filepath.Join(first.dir, "go"), []byte("go\n"), 0o600))
	assert.Equal(t, outcome{exitOK, "", ""}, first.finish(t), "the first")
	assert.Equal(t, outcome{3, "", "mine\n"}, second.finish(t), "the second")
	third.awaitExit(t, exitOK, "acquired", "released")
}

// lockMutualExclusion queues four commands behind another owner, who has epoch 1. Each logs its begin and its end to
// one file, which must show the epochs 2 to 5 without an overlap.
func lockMutualExclusion(t *testing.T, d *devCluster) {
	var r recordJSON
	d.runJSON(t, &r, "acquire", "one", "--owner", "other", "--ttl", "1h")
	log := filepath.Join(t.TempDir(), "log")
	var all []*lockProcess
	want := ""
	for i := range 4 {
		all = append(all, d.lock(t, "one", fmt.Sprintf(`echo begin $LEASENODE_EPOCH >>%s; sleep 0.2; echo end $LEASENODE_EPOCH >>%[1]s`, quote.ShellWord(log))))
		want += fmt.Sprintf("begin %d\nend %[1]d\n", i+2)
	}
	for _, l := range all {
		l.awaitOutput(t, `waiting for "one", held by "other" at epoch 1`)
	}
	d.runJSON(t, &r, "release", "one", "--owner", "other", "--epoch", "1", "--owner-has-stopped")
	for _, l := range all {
		l.awaitExit(t, exitOK)
	}
	text, err := os.ReadFile(log)
	require.NoError(t, err)
	assert.Equal(t, want, string(text), "log")
}

// lockKilled checks that the command and all its processes end when lock is killed.
func lockKilled(t *testing.T, d *devCluster) {
	l := d.lock(t, "killed", forkingScript)
	pids := l.forkedPIDs(t)
	l.signal(t, syscall.SIGKILL)
	for name, pid := range pids {
		polltest.Eventually(t, waitTimeout, name+" is gone", func() bool { return processExited(pid) })
	}
}

// lockGuardKilled checks that lock itself kills all processes of the command, and releases the key, if the guard dies.
func lockGuardKilled(t *testing.T, d *devCluster) {
	l := d.lock(t, "guard-killed", forkingScript)
	pids := l.forkedPIDs(t)
	require.NoError(t, syscall.Kill(pids["guard"], syscall.SIGKILL))
	l.awaitExit(t, exitFailed, "the guard of sh died")
	for name, pid := range pids {
		assertExited(t, name, pid)
	}
	d.assertFree(t, "guard-killed")
}

// lockStopped pauses lock with SIGSTOP, so that it cannot renew. The guard must kill the command before the next owner
// begins.
func lockStopped(t *testing.T, d *devCluster) {
	testsize.Full(t, "waits for a lease to expire")
	// The test has to wait for the lease to expire, so it wants a short TTL. Under load, a short lease can be fenced
	// before the script starts. In that case, try again with twice the TTL.
	var l *lockProcess
	for ttl, started := 4*time.Second, false; !started; ttl *= 2 {
		l = d.lock(t, "stopped/"+ttl.String(), ignoreTermScript, "--ttl", ttl.String())
		polltest.Eventually(t, waitTimeout, "the script starts or is fenced", func() bool {
			if strings.Contains(l.stderr.String(), "fenced from") {
				return true
			}
			_, err := os.Stat(filepath.Join(l.dir, "beat"))
			started = err == nil
			return started
		})
	}
	self := l.pid(t, "self")
	l.signal(t, syscall.SIGSTOP)
	next := d.lock(t, l.key, reportOverlap(self))
	got := next.awaitExit(t, exitOK)
	assert.Empty(t, got.stdout, "output of the next owner")
	l.signal(t, syscall.SIGCONT)
	l.awaitExit(t, exitLost, fmt.Sprintf("fenced from %q at epoch", l.key), "killed sh", "sh was terminated",
		"does not stop any work that sh has handed to another program, such as a container")
	assertExited(t, "the command", self)
}

// lockLeftovers checks that lock kills what the command has left behind before it
// releases the key.
func lockLeftovers(t *testing.T, d *devCluster) {
	testsize.Full(t, "waits for a tenth of the TTL")
	l := d.lock(t, "leftovers", `
		(trap '' TERM; sleep 3000) & echo $! >child
		setsid sh -c 'sleep 3000 & echo $! >deep; wait' & echo $! >daemon
		while ! test -s deep; do sleep 0.02; done
		exit 3`, "--ttl", "10s")
	got := l.awaitExit(t, 3, "killed the processes that sh left running", `released "leftovers"`)
	assert.NotContains(t, got.stderr, "killed sh")
	for _, name := range []string{"child", "daemon", "deep"} {
		assertExited(t, name, l.pid(t, name))
	}
}

// lockLeftoversFinish checks that a background process which exits soon after the command is not cut short.
func lockLeftoversFinish(t *testing.T, d *devCluster) {
	l := d.lock(t, "finish", `(sleep 0.3; echo the last words) &`)
	assert.Equal(t, "the last words\n", l.awaitExit(t, exitOK).stdout, "output")
}

// lockLost checks that a command is killed as soon as lock knows that the lease has
// ended at the cluster.
func lockLost(t *testing.T, d *devCluster) {
	testsize.Full(t, "waits for a renewal")
	l := d.lock(t, "lost", ignoreTermScript, "--owner", "me", "--ttl", "12s") // a busy machine may not renew in less
	self := l.pid(t, "self")
	var r recordJSON
	d.runJSON(t, &r, "release", "lost", "--owner", "me", "--epoch", "1", "--owner-has-stopped")
	got := l.awaitExit(t, exitLost, `fenced from "lost" at epoch 1 (lease_lost, expired)`, "killed sh")
	assert.Empty(t, got.stdout, "stdout")
	assert.NotContains(t, got.stderr, "released")
	assertExited(t, "the command", self)
}

// lockManualRelease shows why "release" requires --owner-has-stopped. If the owner is in fact still running, it learns
// of the release only at its next renewal. Until then, it works alongside the new owner.
func lockManualRelease(t *testing.T, d *devCluster) {
	l := d.lock(t, "manual", `echo $$ > script; exec sleep 300`, "--ttl", "24h")
	l.pid(t, "script")
	var r recordJSON
	d.runJSON(t, &r, "get", "manual")
	release := []string{"release", "manual", "--owner", r.Owner, "--epoch", "1"}
	assert.Equal(t, exitUsage, d.client(t, release...).code, "unconfirmed")
	assert.Equal(t, exitHeld, d.client(t, "acquire", "manual", "--owner", "other").code, "still held")
	d.runJSON(t, &r, append(release, "--owner-has-stopped")...)
	d.runJSON(t, &r, "acquire", "manual", "--owner", "other")
	select {
	case <-l.ended:
		t.Error("lock exited before its next renewal, contrary to the warning of release")
	default:
	}
	l.terminate(t)
	l.finish(t)
}

func lockNotExecutable(t *testing.T, d *devCluster) {
	path := filepath.Join(t.TempDir(), "broken")
	syscall.ForkLock.RLock() // a child that inherited the open file would cause ETXTBSY
	err := os.WriteFile(path, []byte("#!/no/such/interpreter\n"), 0o700)
	syscall.ForkLock.RUnlock()
	require.NoError(t, err)
	got := launch(t, "lock", "broken", "--ttl", "1h", "--at-least", "1h", "--endpoints", d.endpoints(), "--", path).finish(t)
	assert.Equal(t, supervisor.ExitNotFound, got.code, "exit code")
	assert.Contains(t, got.stderr, "cannot run")
	assert.Contains(t, got.stderr, "released")
	d.assertFree(t, "broken")
}

// Three commands lose the cluster: one that exits on SIGTERM, one that does not, and one whose guard is paused. Each
// must be gone before its successor begins.
func TestLockEndsItsCommandInAPartition(t *testing.T) {
	testsize.Full(t, "waits for a lease to expire")
	t.Parallel()
	const ttl = "20s" // a command gets a tenth of it to stop, which must outlast a stall of the machine
	lost, working := twoRoutes(t)
	graceful := startLock(t, lost.Addr(), "graceful", `trap 'echo SIGTERM; exit 0' TERM; echo $$ >self; `+beats, "--quiet", "--ttl", ttl)
	stubborn := startLock(t, lost.Addr(), "stubborn", ignoreTermScript, "--ttl", ttl)
	unguarded := startLock(t, lost.Addr(), "unguarded", ignoreTermScript, "--ttl", ttl)
	var successors []*lockProcess
	for _, l := range []*lockProcess{graceful, stubborn, unguarded} {
		successors = append(successors, startLock(t, working.Addr(), l.key, reportOverlap(l.pid(t, "self"))))
	}
	require.NoError(t, syscall.Kill(unguarded.pid(t, "guard"), syscall.SIGSTOP))
	require.NoError(t, syscall.Kill(graceful.pid(t, "self"), syscall.SIGSTOP)) // needs SIGCONT to handle SIGTERM
	lost.Close()
	for _, next := range successors {
		assert.Empty(t, next.awaitExit(t, exitOK).stdout, "output of the next owner of %s", next.key)
	}

	messages := []string{"fenced from", "(lease_expired_locally, unreachable)", "sh was terminated"}
	assert.Equal(t, "SIGTERM\n", graceful.awaitExit(t, exitLost, messages...).stdout, "output of the graceful command")
	assert.NotContains(t, graceful.stderr.String(), "killed")
	stubborn.awaitExit(t, exitLost, append(messages, "killed sh")...)
	unguarded.awaitExit(t, exitLost, append(messages, "because its guard was paused or had exited")...)
}
