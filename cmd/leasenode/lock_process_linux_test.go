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

	"github.com/leasenode/leasenode/cmd/leasenode/internal/lockrun"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// TestLock runs real commands under lock on a real cluster, whose nodes are killed in
// the end.
func TestLock(t *testing.T) {
	t.Parallel()
	d := startDev(t, 3)
	t.Run("up", func(t *testing.T) {
		for name, test := range map[string]func(*testing.T, *devCluster){
			"passes on":            lockPassesOn,
			"one at a time":        lockOneAtATime,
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
			"released by hand":     lockReleasedByHand,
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
	})
	t.Run("down", func(t *testing.T) { lockLosesCluster(t, d) })
}

// locked is a running lock whose command is a shell script.
type locked struct {
	*program
	key string
	dir string
}

// lock runs a script under the lock of a key, in a folder of its own.
func (d *devCluster) lock(t *testing.T, key, script string, flags ...string) *locked {
	t.Helper()
	l := &locked{key: key, dir: t.TempDir()}
	args := append([]string{"lock", key, "--endpoints", d.endpoints()}, flags...)
	l.program = launch(t, append(args, "--", "sh", "-c", "cd "+quote.ShellWord(l.dir)+"\n"+script)...)
	t.Cleanup(func() {
		if t.Failed() {
			l.clear()
		}
	})
	return l
}

// clear kills the processes whose ids the script has written. They would keep the
// output open, for which the test waits.
func (l *locked) clear() {
	files, err := filepath.Glob(filepath.Join(l.dir, "*"))
	if err != nil {
		return
	}
	for _, file := range files {
		if info, err := os.Stat(file); err != nil || !info.Mode().IsRegular() {
			continue // reading a FIFO would block
		}
		text, err := os.ReadFile(file)
		if pid, bad := strconv.Atoi(strings.TrimSpace(string(text))); err == nil && bad == nil && pid > 1 {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}

// pid returns the process id that the script writes to a file.
func (l *locked) pid(t *testing.T, name string) int {
	t.Helper()
	pid := 0
	polltest.Eventually(t, patience, l.key+" writes "+name, func() bool {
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

// ends waits until lock has exited, and checks its exit code and output.
func (l *locked) ends(t *testing.T, code int, said ...string) outcome {
	t.Helper()
	got := l.finish(t)
	check(t, "code", got.code, code)
	for _, want := range said {
		if !strings.Contains(got.stderr, want) {
			t.Errorf("no %q in %s", want, got.stderr)
		}
	}
	return got
}

// says waits for output of the command or of lock.
func (l *locked) says(t *testing.T, what string) {
	t.Helper()
	polltest.Eventually(t, patience, l.key+" says "+what, func() bool {
		return strings.Contains(l.stdout.String(), what) || strings.Contains(l.stderr.String(), what)
	})
}

// free checks that the key is free.
func (d *devCluster) free(t *testing.T, key string) {
	t.Helper()
	var r recordJSON
	d.must(t, &r, "get", key)
	check(t, "remaining of "+key, r.RemainingMS, int64(0))
}

func checkGone(t *testing.T, what string, pid int) {
	t.Helper()
	if !gone(pid) {
		t.Errorf("%s, process %d, is left", what, pid)
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
}

// Scripts: one that writes the process ids of itself, its guard and two children, one of
// which leaves the group, and one that goes on until it is killed.
const (
	family   = "echo $PPID >guard; sleep 100 & echo $! >child; setsid sleep 100 & echo $! >daemon; echo $$ >self; wait\n"
	stubborn = "trap 'echo asked' TERM; echo $PPID >guard; echo $$ >self; " + beats
)

func (l *locked) family(t *testing.T) map[string]int {
	t.Helper()
	pids := map[string]int{}
	for _, name := range []string{"guard", "child", "daemon", "self"} {
		pids[name] = l.pid(t, name)
	}
	return pids
}

func lockPassesOn(t *testing.T, d *devCluster) {
	l := d.lock(t, "passes", `echo $LEASENODE_KEY $LEASENODE_EPOCH; exit 7`)
	got := l.ends(t, 7)
	check(t, "output", got.stdout, "passes 1\n")
	d.free(t, "passes")

	l = d.lock(t, "passes", `exit 0`, "-o", "json", "--wait", "0s", "--owner", "me")
	check(t, "an uncontended run is silent", l.finish(t), outcome{exitOK, "", ""})
	var r recordJSON
	d.must(t, &r, "get", "passes")
	check(t, "owner", r.Owner, "me")
}

// lockQuiet holds that with --quiet only the command writes to standard error, also
// after a wait.
func lockQuiet(t *testing.T, d *devCluster) {
	first := d.lock(t, "quiet", `mkfifo go; echo $$ >self; read line <go`, "--quiet")
	first.pid(t, "self")
	second := d.lock(t, "quiet", `echo mine >&2; exit 3`, "--quiet")
	third := d.lock(t, "quiet", `exit 0`) // which says when it waits, and so does the second
	third.says(t, `waiting for "quiet"`)
	if err := os.WriteFile(filepath.Join(first.dir, "go"), []byte("go\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	check(t, "the first", first.finish(t), outcome{exitOK, "", ""})
	check(t, "the second", second.finish(t), outcome{3, "", "mine\n"})
	third.ends(t, exitOK, "acquired", "released")
}

// lockOneAtATime has several commands write to one file when they begin and end.
func lockOneAtATime(t *testing.T, d *devCluster) {
	var r recordJSON
	d.must(t, &r, "acquire", "one", "--owner", "other", "--ttl", "1h")
	log := filepath.Join(t.TempDir(), "log")
	var all []*locked
	want := ""
	for i := range 4 {
		all = append(all, d.lock(t, "one", fmt.Sprintf(`echo begin $LEASENODE_EPOCH >>%s; sleep 0.2; echo end $LEASENODE_EPOCH >>%[1]s`, quote.ShellWord(log))))
		want += fmt.Sprintf("begin %d\nend %[1]d\n", i+2)
	}
	for _, l := range all {
		l.says(t, `waiting for "one", held by "other" at epoch 1`)
	}
	d.must(t, &r, "release", "one", "--owner", "other", "--epoch", "1", "--owner-has-stopped")
	for _, l := range all {
		l.ends(t, exitOK)
	}
	text, err := os.ReadFile(log)
	if err != nil {
		t.Fatal(err)
	}
	check(t, "log", string(text), want)
}

// lockKilled holds that the command and all its processes end when lock is killed.
func lockKilled(t *testing.T, d *devCluster) {
	l := d.lock(t, "killed", family, "--ttl", "1h") // at once, and not at the end of the lease
	pids := l.family(t)
	l.signal(t, syscall.SIGKILL)
	for name, pid := range pids {
		polltest.Eventually(t, patience, name+" is gone", func() bool { return gone(pid) })
	}
}

func lockGuardKilled(t *testing.T, d *devCluster) {
	l := d.lock(t, "guard-killed", family)
	pids := l.family(t)
	if err := syscall.Kill(pids["guard"], syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	l.ends(t, exitFailed, "the guard of sh died")
	for name, pid := range pids {
		checkGone(t, name, pid)
	}
	d.free(t, "guard-killed")
}

// lockStopped holds that the command of a stopped lock, which cannot renew, ends before
// the next owner begins.
func lockStopped(t *testing.T, d *devCluster) {
	// The test waits for a TTL, so it uses the shortest in which this machine starts the script.
	var l *locked
	for ttl, started := 4*time.Second, false; !started; ttl *= 2 {
		l = d.lock(t, "stopped/"+ttl.String(), stubborn, "--ttl", ttl.String())
		polltest.Eventually(t, patience, "the script starts or is fenced", func() bool {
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
	next := d.lock(t, l.key, fmt.Sprintf(`if kill -0 %d; then echo overlap; fi`, self))
	got := next.ends(t, exitOK)
	check(t, "what the next one sees", got.stdout, "")
	l.signal(t, syscall.SIGCONT)
	l.ends(t, exitLost, fmt.Sprintf("fenced from %q at epoch", l.key), "killed sh", "sh was terminated")
	checkGone(t, "the command", self)
}

// lockLeftovers holds that lock kills what the command has left behind before it
// releases the key.
func lockLeftovers(t *testing.T, d *devCluster) {
	l := d.lock(t, "leftovers", `
		(trap '' TERM; sleep 100) & echo $! >child
		setsid sh -c 'sleep 100 & echo $! >deep; wait' & echo $! >daemon
		while ! test -s deep; do sleep 0.02; done
		exit 3`)
	got := l.ends(t, 3, "killed the processes that sh left running", `released "leftovers"`)
	if strings.Contains(got.stderr, "killed sh") {
		t.Errorf("%s", got.stderr)
	}
	for _, name := range []string{"child", "daemon", "deep"} {
		checkGone(t, name, l.pid(t, name))
	}
}

func lockLeftoversFinish(t *testing.T, d *devCluster) {
	l := d.lock(t, "finish", `(sleep 0.3; echo the last words) &`, "--ttl", "1m")
	check(t, "output", l.ends(t, exitOK).stdout, "the last words\n")
}

// lockLost holds that a command is killed as soon as lock knows that the lease has
// ended at the cluster.
func lockLost(t *testing.T, d *devCluster) {
	l := d.lock(t, "lost", stubborn, "--owner", "me", "--ttl", "12s") // a busy machine may not renew in less
	self := l.pid(t, "self")
	var r recordJSON
	d.must(t, &r, "release", "lost", "--owner", "me", "--epoch", "1", "--owner-has-stopped")
	got := l.ends(t, exitLost, `fenced from "lost" at epoch 1 (lease_lost, expired)`, "killed sh")
	check(t, "what it was told", got.stdout, "")
	if strings.Contains(got.stderr, "released") {
		t.Errorf("%s", got.stderr)
	}
	checkGone(t, "the command", self)
}

// lockReleasedByHand shows why a release needs a confirmation: there are two owners,
// until the first asks the cluster.
func lockReleasedByHand(t *testing.T, d *devCluster) {
	l := d.lock(t, "by-hand", `echo $$ > script; exec sleep 300`, "--ttl", "24h")
	l.pid(t, "script")
	var r recordJSON
	d.must(t, &r, "get", "by-hand")
	release := []string{"release", "by-hand", "--owner", r.Owner, "--epoch", "1"}
	check(t, "unconfirmed", d.client(t, release...).code, exitUsage)
	check(t, "then it is held", d.client(t, "acquire", "by-hand", "--owner", "other").code, exitHeld)
	d.must(t, &r, append(release, "--owner-has-stopped")...)
	d.must(t, &r, "acquire", "by-hand", "--owner", "other")
	select {
	case <-l.ended:
		t.Error("lock has ended: it is told at once, and the message of release says otherwise")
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
	if err != nil {
		t.Fatal(err)
	}
	got := launch(t, "lock", "broken", "--at-least", "1h", "--endpoints", d.endpoints(), "--", path).finish(t)
	check(t, "code", got.code, lockrun.ExitNotFound)
	if !strings.Contains(got.stderr, "cannot run") || !strings.Contains(got.stderr, "released") {
		t.Errorf("%s", got.stderr)
	}
	d.free(t, "broken")
}

// beats has a script touch a file all the time, so that the file shows when the script
// ran last.
const beats = "while :; do : >beat; sleep 0.05; done\n"

// lastBeat returns when a script with beats ran last.
func (l *locked) lastBeat(t *testing.T) time.Time {
	t.Helper()
	info, err := os.Stat(filepath.Join(l.dir, "beat"))
	if err != nil {
		t.Fatal(err)
	}
	return info.ModTime()
}

// lockLosesCluster kills all nodes under three commands: one that stops when asked to,
// one that does not, and one whose guard is stopped.
func lockLosesCluster(t *testing.T, d *devCluster) {
	const ttl = 8 * time.Second // of which commands have a tenth to stop, on a busy machine
	meek := d.lock(t, "meek", `trap 'echo asked; exit 0' TERM; : >beat; echo $$ >self; `+beats, "--quiet", "--ttl", ttl.String())
	tough := d.lock(t, "tough", stubborn, "--ttl", ttl.String())
	unguarded := d.lock(t, "unguarded", stubborn, "--ttl", ttl.String())
	pids := map[string]int{}
	for _, l := range []*locked{meek, tough, unguarded} {
		pids[l.key] = l.pid(t, "self")
	}
	if err := syscall.Kill(unguarded.pid(t, "guard"), syscall.SIGSTOP); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(pids["meek"], syscall.SIGSTOP); err != nil { // has to be continued to hear
		t.Fatal(err)
	}
	for _, n := range d.ready.Nodes {
		d.kill(t, n.ID)
	}
	// The last renewals that were answered were sent before this.
	down := time.Now()
	for _, l := range []*locked{meek, tough, unguarded} {
		polltest.Eventually(t, patience, l.key+" is gone", func() bool { return gone(pids[l.key]) })
		if took := l.lastBeat(t).Sub(down); took > ttl {
			t.Errorf("%s has outlived its lease by %v", l.key, took-ttl)
		}
	}
	said := []string{"fenced from", "(lease_expired_locally, unreachable)", "sh was terminated"}
	check(t, "what the meek one was told", meek.ends(t, exitLost, said...).stdout, "asked\n")
	if strings.Contains(meek.stderr.String(), "killed") {
		t.Errorf("%s", &meek.stderr)
	}
	tough.ends(t, exitLost, append(said, "killed sh")...)
	unguarded.ends(t, exitLost, append(said, "because its guard failed")...)
}
