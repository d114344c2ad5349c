package main

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// The lock... functions in this file are subtests of TestLock, in lock_process_linux_test.go. Each runs
// "leasenode lock KEY -- COMMAND" in a pseudo-terminal. Lock and its command are in different process groups, and only
// the group in the terminal's "foreground" can read from it, so lock must move the foreground between the two.

// The bytes that a terminal receives for these keys.
const (
	ctrlC = "\x03"
	ctrlD = "\x04"
	ctrlZ = "\x1a"
)

// runShell runs a script with arguments and returns its output.
func runShell(t *testing.T, script string, args ...string) string {
	t.Helper()
	out, err := exec.Command("sh", append([]string{"-c", script, "sh"}, args...)...).Output()
	if err != nil {
		t.Fatalf("run shell script with %v: %v", args, err)
	}
	return string(out)
}

// openTerminal returns both ends of a new pseudo-terminal.
func openTerminal(t *testing.T) (ptmx, tty *os.File) {
	t.Helper()
	ptmx, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	if err != nil {
		t.Skipf("cannot open a pseudo-terminal: %v", err)
	}
	t.Cleanup(func() { _ = ptmx.Close() })
	raw, err := ptmx.SyscallConn()
	require.NoError(t, err)
	number := 0
	failed := error(nil)
	err = raw.Control(func(fd uintptr) {
		unlocked := unix.IoctlSetPointerInt(int(fd), unix.TIOCSPTLCK, 0)
		number, failed = unix.IoctlGetInt(int(fd), unix.TIOCGPTN)
		failed = errors.Join(unlocked, failed)
	})
	require.NoError(t, errors.Join(err, failed))
	tty, err = os.OpenFile("/dev/pts/"+strconv.Itoa(number), os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Skipf("cannot open a pseudo-terminal: %v", err)
	}
	t.Cleanup(func() { _ = tty.Close() })
	return ptmx, tty
}

// screen is a terminal with a shell script.
type screen struct {
	keys *os.File
	text logtest.Buffer
}

// startScreen runs a script in a new terminal. args are usually a command line of lock, which the script runs as
// "$@". "set -m" in a script turns on job control, as in an interactive shell.
func startScreen(t *testing.T, script string, args ...string) *screen {
	t.Helper()
	ptmx, tty := openTerminal(t)
	cmd := exec.Command("sh", append([]string{"-c", script, "sh"}, args...)...)
	cmd.Env = patientEnvironment()
	cmd.Stdin = tty
	cmd.Stdout = tty
	cmd.Stderr = tty
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Setctty: true}
	require.NoError(t, cmd.Start())
	_ = tty.Close()
	s := &screen{keys: ptmx}
	read := make(chan struct{})
	go func() {
		defer close(read)
		_, _ = io.Copy(&s.text, ptmx)
	}()
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		_ = ptmx.Close() // hangs up
		<-read
		if t.Failed() {
			t.Logf("the terminal:\n%s", &s.text)
		}
	})
	return s
}

// enter types keys, and waits until the terminal shows want. With empty keys, it only waits.
func (s *screen) enter(t *testing.T, keys, want string) {
	t.Helper()
	_, err := s.keys.WriteString(keys)
	require.NoError(t, err)
	polltest.Eventually(t, waitTimeout, "the terminal shows "+want, func() bool {
		return strings.Contains(s.text.String(), want)
	})
}

// reader is a single process that reads lines. With child processes, the test would
// depend on how the shell handles Ctrl-Z.
const reader = `
	trap "echo interrupted; exit 8" INT
	echo reading
	while read line; do echo command got $line; done`

// lockTerminal runs a command under lock in a terminal. The shell reads from the
// terminal after it.
func lockTerminal(t *testing.T, d *devCluster) {
	s := startScreen(t, `"$@"; echo code $?; read line; echo script got $line`,
		binaries.Leasenode(t), "lock", "terminal", "--endpoints", d.endpoints(), "--ttl", "1h", "--", "sh", "-c", reader)
	s.enter(t, "", "reading")
	s.enter(t, "hello\n", "command got hello")
	s.enter(t, ctrlZ, "^Z") // no effect in a shell without job control
	s.enter(t, "again\n", "command got again")
	s.enter(t, ctrlC, "interrupted")
	s.enter(t, "", "code 8")
	s.enter(t, "goodbye\n", "script got goodbye")
}

// lockForeground starts lock in the background, and moves it to the foreground while
// its command waits for input.
func lockForeground(t *testing.T, d *devCluster) {
	s := startScreen(t, `set -m; "$@" & read line; echo script got $line; fg; echo code $?`,
		binaries.Leasenode(t), "lock", "foreground", "--endpoints", d.endpoints(), "--ttl", "1h", "--", "sh", "-c", reader)
	s.enter(t, "", "reading")
	s.enter(t, "", "sh was stopped by SIGTTIN")
	s.enter(t, "mine\n", "script got mine")
	s.enter(t, "yours\n", "command got yours")
	s.enter(t, ctrlC, "code 8")
}

// lockSharesTerminal checks that whichever process needs the terminal gets it: the command, or a pager to which lock's
// output is piped. In each case, two prompts must each receive a typed line.
//
// These are the assembled scripts. LOCK is "leasenode lock ... -- sh -c", and PRINT prints empty lines until its pipe
// is closed. The command is in quotes, and the pager in braces.
//
//	stdin is a pipe     echo | LOCK 'PROMPT; PROMPT'
//	stdin is a file     LOCK 'PROMPT; PROMPT' </dev/null
//	tostop              stty tostop; LOCK 'echo hello; PROMPT; PROMPT' </dev/null
//	pager               LOCK 'PRINT' | { read _; PROMPT; PROMPT; }
//	prompt, then pager  LOCK 'PROMPT; PRINT' | { read _; PROMPT; }
//	prompt, then stty   LOCK 'PROMPT; PRINT' | { read _; stty -echo </dev/tty; PROMPT; }
//
// In the first three, the command needs the terminal although its stdin is something else. With tostop, even printing
// requires the foreground. In the last three, the pager needs the terminal while the command is still running: to read
// it, or to change its settings with stty.
func lockSharesTerminal(t *testing.T, d *devCluster) {
	const (
		prompt = `read x </dev/tty; echo got $x >&2; `
		// paged is the middle of a script: PRINT, the command's closing quote, and the start of the pager. The pager's
		// "read _" waits for the first line of PRINT.
		paged = `while echo; do sleep 0.05; done' | { read _; `
	)
	for name, line := range map[string]string{
		"stdin is a pipe":    `echo | "$@" '` + prompt + prompt + `'`,
		"stdin is a file":    `"$@" '` + prompt + prompt + `' </dev/null`,
		"tostop":             `stty tostop; "$@" 'echo hello; ` + prompt + prompt + `' </dev/null`,
		"pager":              `"$@" '` + paged + prompt + prompt + `}`,
		"prompt, then pager": `"$@" '` + prompt + paged + prompt + `}`,
		"prompt, then stty":  `"$@" '` + prompt + paged + `stty -echo </dev/tty; ` + prompt + `}`,
	} {
		t.Run(name, func(t *testing.T) {
			s := startScreen(t, "set -m; "+line+"; read _", binaries.Leasenode(t), "lock", name, "--endpoints", d.endpoints(), "--ttl", "1h", "--", "sh", "-c")
			s.enter(t, "one\n", "got one")
			s.enter(t, "two\n", "got two")
			s.enter(t, "", "released")
		})
	}
}

// lockInterruptsScript checks that Ctrl-C also ends the bash script that has called lock, with 128 + SIGINT = 130,
// whether or not the command reads the terminal.
func lockInterruptsScript(t *testing.T, d *devCluster) {
	if _, err := exec.LookPath("bash"); err != nil {
		t.Skip(err)
	}
	for _, command := range []string{`'read _; echo running; exec sleep 600'`, `'echo running; exec sleep 600' </dev/null`} {
		// Three shells are nested. With each "$@" expanded, they run:
		//
		//	outer sh  trap : INT; bash -c SCRIPT bash leasenode lock ... -- sh -c; echo code $?
		//	bash      leasenode lock ... -- sh -c COMMAND; echo continued
		//	inner sh  COMMAND
		//
		// SCRIPT is what bash runs, and the "bash" after it only fills $0. The trap lets the outer shell survive
		// Ctrl-C, and print the exit code of bash. If bash went on to "echo continued", that code would be 0.
		s := startScreen(t, `trap : INT; bash -c "$@"; echo code $?`, `"$@" `+command+"; echo continued", "bash",
			binaries.Leasenode(t), "lock", "script", "--endpoints", d.endpoints(), "--ttl", "1h", "--", "sh", "-c")
		s.enter(t, "\n", "running")
		s.enter(t, ctrlC, "code 130")
		d.assertFree(t, "script")
	}
}
