package main

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// "leasenode lock KEY -- COMMAND" runs a command while it holds a lease. These tests check that lock is transparent:
// signals, exit statuses and job control work as if the command ran directly.
//
// startDev starts a real cluster. startScreen runs a script in a terminal, where s.enter types keys and waits for some
// output. The functions named lockXxx are subtests of TestLock, in lock_process_linux_test.go.

// TestLockIsTransparent runs each scenario twice: without lock, and under it. An observe function describes in a string
// what the command and its caller saw, and the two strings must be equal.
func TestLockIsTransparent(t *testing.T) {
	t.Parallel()
	d := startDev(t, 1)
	for name, observe := range map[string]func(*testing.T, wrapper) string{
		"signals to the process": observeSignals(func(pid int) []int { return []int{pid} }),
		"signals to the group":   observeSignals(func(pid int) []int { return []int{-pid} }),
		"signals to all":         observeSignals(processTree),
		"exit status":            observeExitStatus,
		"inheritance":            observeInheritance,
		"script without shebang": observePlainScript,
		"job control":            observeJobControl,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			want := observe(t, nil)
			if want == "" {
				t.Fatal("nothing was observed")
			}
			assert.Equal(t, want, observe(t, d.wrapper(t, name, "--quiet")), "with lock")
			d.assertFree(t, name)
		})
	}
}

// wrapper is the words that precede a command, such as "leasenode lock KEY --". With a nil wrapper, the command runs
// directly.
type wrapper []string

func (d *devCluster) wrapper(t *testing.T, key string, flags ...string) wrapper {
	t.Helper()
	return slices.Concat(
		[]string{binaries.Leasenode(t), "lock", key, "--ttl", "1h", "--endpoints", d.endpoints()},
		flags,
		[]string{"--"},
	)
}

// behind returns a wrapper that first runs a shell script, in which "$@" is w followed by the command.
func (w wrapper) behind(script string) wrapper {
	return append(wrapper{"/bin/sh", "-c", script, "sh"}, w...)
}

// around returns the command line that runs command under w.
func (w wrapper) around(command ...string) []string { return slices.Concat(w, command) }

// start runs a script in a session of its own, as a service manager does.
func (w wrapper) start(t *testing.T, script string) *lockProcess {
	t.Helper()
	l := &lockProcess{key: t.Name(), dir: t.TempDir()}
	l.program = launchWith(t, func(cmd *exec.Cmd) {
		cmd.Args = w.around("/bin/sh", "-c", script)
		cmd.Path = cmd.Args[0]
		cmd.Dir = l.dir
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	})
	t.Cleanup(func() {
		if t.Failed() {
			_ = syscall.Kill(-l.cmd.Process.Pid, syscall.SIGKILL)
		}
	})
	return l
}

// status waits for the process, and distinguishes death by a signal from an exit code.
func (l *lockProcess) status(t *testing.T) string {
	t.Helper()
	l.finish(t)
	return strings.TrimSuffix(l.cmd.ProcessState.String(), " (core dumped)")
}

// processTree returns the descendants of a process, and then the process.
func processTree(root int) (tree []int) {
	files, _ := filepath.Glob("/proc/[0-9]*/status")
	children := map[int][]int{}
	for _, file := range files {
		text, _ := os.ReadFile(file)
		_, ids, _ := strings.Cut(string(text), "\nPid:")
		var pid, parent int
		if _, err := fmt.Sscanf(ids, "%d\nPPid:%d", &pid, &parent); err == nil {
			children[parent] = append(children[parent], pid)
		}
	}
	tree = []int{root}
	for i := 0; i < len(tree); i++ {
		tree = append(tree, children[tree[i]]...)
	}
	slices.Reverse(tree)
	return tree
}

// Two real-time signals control the script of signalRecorder.
const (
	// markerSignal follows each signal under test. The test waits until both processes have printed it, so that a
	// duplicate of the earlier signal has time to show.
	markerSignal = syscall.Signal(50)
	// finalSignal makes both processes exit.
	finalSignal = syscall.Signal(51)
)

// signalRecorder returns a shell script that prints the number of each signal that it receives to standard output. It
// also starts a child that does the same on standard error.
func signalRecorder(signals []syscall.Signal) string {
	numbers := strings.Trim(fmt.Sprintf("%d", signals), "[]")
	// Each shell gets a background sleep that ignores the signals, so that its "wait" has something to block on.
	return fmt.Sprintf(`signals='%s %d'
		trap '' $signals; sleep 600 >&- 2>&- &
		record() {
			for s in $signals; do trap "echo $s" $s; done
			trap 'exit 7' %d; echo ready
			while :; do wait; done
		}
		(sleep 600 >&- 2>&- & record) >&2 &
		record`, numbers, markerSignal, finalSignal)
}

// observeSignals sends a series of signals, and records which of them a command and its child receive. targets says
// where to send them, given the PID of the outermost process.
func observeSignals(targets func(pid int) []int) func(*testing.T, wrapper) string {
	const realtime = syscall.Signal(40)
	ordinary := []syscall.Signal{
		syscall.SIGHUP, syscall.SIGUSR1, syscall.SIGUSR2, syscall.SIGALRM, syscall.SIGABRT, syscall.SIGWINCH,
		syscall.SIGTSTP, syscall.SIGTTIN, syscall.SIGTTOU, syscall.SIGPWR, realtime,
	}
	askLockToStop := []syscall.Signal{syscall.SIGTERM, syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT}
	signals := slices.Concat(ordinary, askLockToStop, ordinary)
	script := signalRecorder(signals)
	return func(t *testing.T, w wrapper) string {
		l := w.start(t, script)
		pid := l.cmd.Process.Pid
		awaitBoth := func(line string, count int) {
			polltest.Eventually(t, waitTimeout, "both print "+line, func() bool {
				return strings.Count(l.stdout.String(), line) >= count && strings.Count(l.stderr.String(), line) >= count
			})
		}
		awaitBoth("ready", 1)
		markers := 0
		sendMarker := func() {
			markers++
			_ = syscall.Kill(-pid, markerSignal)
			awaitBoth(strconv.Itoa(int(markerSignal)), markers)
		}
		sendMarker()
		for _, sig := range signals {
			before := l.stdout.String()
			for _, target := range targets(pid) {
				_ = syscall.Kill(target, sig)
			}
			polltest.Eventually(t, waitTimeout, "the command gets "+sig.String(), func() bool {
				return l.stdout.String() != before
			})
			sendMarker()
		}
		sorted := func(b *logtest.Buffer) []string { return slices.Sorted(strings.FieldsSeq(b.String())) }
		seen := fmt.Sprintln("command", sorted(&l.stdout), "child", sorted(&l.stderr))
		_ = syscall.Kill(-pid, finalSignal)
		return seen + l.status(t)
	}
}

// observeExitStatus records the status and the error output of commands that exit, kill themselves, or are killed.
func observeExitStatus(t *testing.T, w wrapper) string {
	var seen []string
	for _, script := range []string{"exit 0", "exit 143", "kill -INT $$", "kill -KILL $$", "kill -SEGV $$", "kill -PIPE $$"} {
		l := w.start(t, "ulimit -c 0; "+script)
		seen = append(seen, l.status(t), l.stderr.String())
	}
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT} {
		l := w.start(t, "ulimit -c 0; echo ready; exec sleep 600")
		l.awaitOutput(t, "ready")
		l.signal(t, sig)
		seen = append(seen, l.status(t), l.stderr.String())
	}
	return fmt.Sprintf("%q", seen)
}

// observeInheritance records what a command inherits: ignored signals, limits, the umask, open descriptors, and
// the variables in which systemd names the process.
func observeInheritance(t *testing.T, w wrapper) string {
	const changeSettings = `trap '' HUP INT TTOU; ulimit -Sn 300; umask 027; exec "$@"`
	printSettings := w.around("grep", "-E", "SigIgn|SigBlk|Umask|^Max", "/proc/self/status", "/proc/self/limits")
	settings := runShell(t, changeSettings, printSettings...)

	// PIDs differ between runs, so the command prints the difference between each variable and its own PID.
	const actLikeSystemd = `export LISTEN_PID=$$ WATCHDOG_PID=$$; exec 3</dev/null 9</dev/null; exec "$@"`
	printPIDsAndFiles := w.around("sh", "-c",
		`echo $((LISTEN_PID - $$)) $((WATCHDOG_PID - $$)); cd /proc/$$/fd; echo *`)
	return settings + runShell(t, actLikeSystemd, printPIDsAndFiles...)
}

// observePlainScript runs "job", a script without a #! line that prints its argument, and records the output.
func observePlainScript(t *testing.T, w wrapper) string {
	const createJobAndRun = `cd "$1"; shift; echo 'echo "$1"' >job; chmod +x job; PATH=.:$PATH; "$@"`
	dirAndCommand := append([]string{t.TempDir()}, w.around("job", "a  b")...)
	return runShell(t, createJobAndRun, dirAndCommand...)
}

// observeJobControl suspends and resumes a command, on its own and in a pipeline, and records its exit code. The
// command, reader, echoes the lines that it reads.
func observeJobControl(t *testing.T, w wrapper) string {
	var seen []string
	for _, line := range []string{`"$@"`, `"$@" | cat`} {
		// Once the command is suspended, the script waits for a line, and then resumes the command.
		script := `set -m; ` + line + `; echo "stopped $?."; read _; fg >/dev/null; echo "code $?!"; read _`
		s := startScreen(t, script, w.around("sh", "-c", reader)...)
		s.enter(t, "", "reading\r\n")
		s.enter(t, "one\n", "got one\r\n")
		s.enter(t, ctrlZ, "stopped 148.")    // 128 + SIGTSTP
		s.enter(t, "\ntwo\n", "got two\r\n") // the empty line is for the script
		s.enter(t, ctrlD, "!")
		_, code, _ := strings.Cut(s.text.String(), "code ")
		seen = append(seen, strings.TrimSpace(code))
	}
	return fmt.Sprint(seen)
}

// lockNotifies checks that lock relays the notifications of a systemd service of Type=notify. The test plays both ends:
// it writes to the socket that lock gives the command, and reads from systemd's. The message must come from lock's own
// PID, and without MAINPID, which would make systemd kill lock as soon as the command exits.
func lockNotifies(t *testing.T, d *devCluster) {
	name := fmt.Sprint("@leasenode-test/", os.Getpid())
	manager, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: name})
	require.NoError(t, err)
	defer func() { _ = manager.Close() }()
	// SO_PASSCRED makes the kernel attach the sender's PID to each message.
	raw, _ := manager.SyscallConn()
	_ = raw.Control(func(fd uintptr) { _ = syscall.SetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_PASSCRED, 1) })

	// The command prints the name of the socket that lock has given it. Send a notification there.
	lock := d.wrapper(t, "notifies", "--quiet").behind(`export NOTIFY_SOCKET=` + name + `; exec "$@"`)
	l := lock.start(t, `echo $NOTIFY_SOCKET; exec sleep 600`)
	l.awaitOutput(t, "\n")
	commandSocket := &net.UnixAddr{Net: "unixgram", Name: strings.TrimSpace(l.stdout.String())}
	_, err = manager.WriteToUnix([]byte("MAINPID=2\nREADY=1"), commandSocket)
	require.NoError(t, err)

	// Receive it as systemd.
	text := make([]byte, 100)
	oob := make([]byte, 100)
	_ = manager.SetReadDeadline(time.Now().Add(waitTimeout))
	n, oobn, _, _, err := manager.ReadMsgUnix(text, oob)
	require.NoError(t, err)
	controls, _ := syscall.ParseSocketControlMessage(oob[:oobn])
	sender, err := syscall.ParseUnixCredentials(&controls[0])
	require.NoError(t, err)
	assert.Equal(t, "READY=1", string(text[:n]), "message")
	assert.Equal(t, l.cmd.Process.Pid, int(sender.Pid), "sender")
	l.terminate(t)
	l.finish(t)
}

// lockSignalsBeforeStart signals lock while it waits, and while it starts the command.
func lockSignalsBeforeStart(t *testing.T, d *devCluster) {
	var r recordJSON
	d.runJSON(t, &r, "acquire", "busy", "--owner", "other", "--ttl", "1h")
	for _, sig := range []syscall.Signal{syscall.SIGTERM, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGALRM} {
		signalWhileWaiting(t, d, sig)
		signalWhileStarting(t, d, sig)
	}
	hangUpWhileWaiting(t, d)
}

// signalWhileWaiting checks that sig ends a wait for the held key "busy", and that harmless signals do not.
func signalWhileWaiting(t *testing.T, d *devCluster, sig syscall.Signal) {
	l := d.wrapper(t, "busy").start(t, "echo never")
	l.awaitOutput(t, `waiting for "busy"`)
	for _, ignored := range []syscall.Signal{
		syscall.SIGSTOP,
		syscall.SIGCONT,
		syscall.SIGHUP,
		syscall.SIGUSR1,
		syscall.SIGUSR2,
		syscall.SIGTTIN,
		syscall.SIGWINCH,
	} {
		l.signal(t, ignored)
	}
	l.signal(t, sig)
	assert.Equal(t, "signal: "+sig.String(), l.status(t)+l.stdout.String(), "waiting")
}

// signalWhileStarting sends sig between the grant and the start of the command. The key must be released.
//
// A background job reads lock's messages, and sends the signal when it sees "acquired", which is sooner than the
// command can start. Lock prints that message only after a wait, so another owner holds the key first.
func signalWhileStarting(t *testing.T, d *devCluster, sig syscall.Signal) {
	var r recordJSON
	d.runJSON(t, &r, "acquire", "starting", "--owner", "other", "--ttl", "1h")
	// The messages pass through the FIFO "log", and the job prints the second word of each. After the exec, $$ is lock.
	signalOnAcquired := `ulimit -c 0; mkfifo log
			(while read -r _ step _ && [ "$step" != acquired ]; do echo "$step"; done
			kill -` + strconv.Itoa(int(sig)) + ` $$; cat) <log & exec "$@" 2>log`
	l := d.wrapper(t, "starting").behind(signalOnAcquired).start(t, "exec sleep 600")
	l.awaitOutput(t, "waiting")
	d.runJSON(t, &r, "release", "starting", "--owner", "other", "--epoch", fmt.Sprint(r.Epoch), "--owner-has-stopped")
	assert.Equal(t, "signal: "+sig.String(), l.status(t), "starting")
	d.assertFree(t, "starting")
}

// hangUpWhileWaiting closes the terminal of a lock that waits for the held key "busy".
func hangUpWhileWaiting(t *testing.T, d *devCluster) {
	s := startScreen(t, `echo $$; exec "$@"`, d.wrapper(t, "busy").around("true")...)
	s.enter(t, "", "waiting")
	pid, err := strconv.Atoi(strings.Fields(s.text.String())[0])
	require.NoError(t, err)
	_ = s.keys.Close()
	polltest.Eventually(t, waitTimeout, "a hangup ends the wait", func() bool {
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		return strings.Contains(string(status), "(zombie)")
	})
}

// lockDrains sends SIGTERM to a shell script that dies at once, while its child needs 2 s to finish. Lock must wait for
// the child, although it otherwise kills leftover processes after a tenth of the TTL, here 1.5 s. beats is an endless
// loop.
func lockDrains(t *testing.T, d *devCluster) {
	testsize.Full(t, "needs a short TTL")
	l := d.lock(t, "drains", `(trap 'sleep 2; echo drained; exit' TERM; echo ready; `+beats+`); exit`, "--ttl", "15s")
	l.awaitOutput(t, "ready\n")
	l.terminate(t)
	assert.Equal(t, "signal: terminated", l.status(t), "status")
	assert.Equal(t, "ready\ndrained\n", l.stdout.String(), "output")
	d.assertFree(t, "drains")
}

// lockEvicted evicts the lease while the command runs. Lock must exit with the code for a lost lease.
func lockEvicted(t *testing.T, d *devCluster) {
	testsize.Full(t, "waits for a renewal")
	l := d.lock(t, "evicted", `echo $$ >self; exec sleep 600`, "--ttl", "12s")
	l.pid(t, "self")
	assert.Equal(t, exitOK, d.client(t, "evict", "evicted", "--epoch", "1").code, "evict")
	l.awaitExit(t, exitLost, `released "evicted"`)
}

// The cluster dies while lock waits. The first SIGTERM ends the wait, and another must end the cleanup, which
// says that it is trying to release a possible grant, and would do so for --timeout.
func TestLockStopsCleanupOnSignal(t *testing.T) {
	t.Parallel()
	d := startDev(t, 1)
	var r recordJSON
	d.runJSON(t, &r, "acquire", "busy", "--owner", "other", "--ttl", "1h")
	l := d.wrapper(t, "busy", "--timeout", "1h").start(t, "echo never")
	l.awaitOutput(t, "waiting")
	d.kill(t, "n1")
	l.terminate(t)
	l.awaitOutput(t, `trying to release "busy"`)
	polltest.Eventually(t, waitTimeout, "lock exits", func() bool {
		return l.cmd.Process.Signal(syscall.SIGTERM) != nil
	})
	assert.Equal(t, "signal: terminated", l.status(t), "status")
}
