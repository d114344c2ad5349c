package supervisor

import (
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// This file has the operations on signals that os/signal lacks: taking a signal's default action although it is
// caught, and seeing the signals of another process.

// Raise kills this process with sig, without a core dump. Shells and service managers distinguish
// that from exit code 128+sig. It returns if that is impossible, as for process 1.
func Raise(sig syscall.Signal) {
	_ = unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)
	raiseDefault(os.Getpid(), sig)
}

// suspend sends SIGTSTP to target, which is this process or 0 for its group, and returns once this
// process continues. The kernel discards the signal if there is no shell to continue it.
func suspend(target int) { raiseDefault(target, syscall.SIGTSTP) }

// raiseDefault sends sig to target, which is this process or 0 for its group. This process takes the signal's
// default action, such as dying or stopping, before the call returns.
//
// The Go runtime has its own handler, which os/signal cannot remove. So raiseDefault replaces it by a system call,
// and puts it back afterward.
func raiseDefault(target int, sig syscall.Signal) {
	var defaultAction, goHandler sigaction
	defaultAction.install(sig, &goHandler)
	defer goHandler.install(sig, nil)

	// The signal is sent twice:
	//
	//   1. Tgkill sends it to this very thread. With Kill alone, another thread could receive it, and this one could
	//      return before it takes effect.
	//   2. Kill sends it to target.
	//
	// Signals are blocked meanwhile, or step 1 would stop or kill this process before step 2.
	withSignalsBlocked(func() {
		_ = unix.Tgkill(os.Getpid(), unix.Gettid(), sig)
		_ = syscall.Kill(target, sig)
	})
}

// sigaction is a buffer that is large enough for the kernel's struct sigaction, which says how a signal is
// handled. All zeros mean the default action.
type sigaction [8]uint64

// install makes a the action for sig. It stores the old action in previous, unless that is nil.
func (a *sigaction) install(sig syscall.Signal, previous *sigaction) {
	const signalSetBytes = maxSignal / 8
	_, _, _ = unix.RawSyscall6(unix.SYS_RT_SIGACTION, uintptr(sig),
		uintptr(unsafe.Pointer(a)), uintptr(unsafe.Pointer(previous)), signalSetBytes, 0, 0)
}

// withSignalsBlocked calls f on a thread that blocks all signals.
func withSignalsBlocked(f func()) {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	var all, previous unix.Sigset_t
	for i := range all.Val {
		all.Val[i] = ^all.Val[i] // sets every bit
	}
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &all, &previous) // fails only for invalid arguments
	f()
	_ = unix.PthreadSigmask(unix.SIG_SETMASK, &previous, nil)
}

// readStatus returns a field of /proc/PID/status, or "" if it is unavailable.
func readStatus(pid int, field string) string {
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	_, rest, _ := strings.Cut(string(status), "\n"+field+":\t")
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

// readSignals is readStatus for a set of signals, which is empty if it is unavailable.
func readSignals(pid int, field string) signalSet {
	set, _ := strconv.ParseUint(readStatus(pid, field), 16, 64)
	return signalSet(set)
}

// startIdle starts the process of a [probe], or returns nil if it cannot. A probe is an idle child that blocks all
// signals, so those that it receives stay visible in /proc. If it has a signal that this process has received too, the
// signal was sent to a whole group of processes.
//
// The probe runs cat instead of this binary for two reasons:
//
//   - The Go runtime would unblock the signals.
//   - "killall leasenode" would reach the probe, and be mistaken for a signal that was sent to every process.
func startIdle() (p *os.Process) {
	path, err := exec.LookPath("/bin/cat")
	if err != nil {
		path, err = exec.LookPath("cat")
		if err != nil {
			return nil
		}
	}

	r, w, err := os.Pipe() // cat gets both ends, so that it reads forever
	if err != nil {
		return nil
	}
	defer func() {
		_ = r.Close()
		_ = w.Close()
	}()

	attr := &os.ProcAttr{
		Env:   []string{},
		Files: []*os.File{r, w, w},
		Sys:   &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL},
	}
	withSignalsBlocked(func() { p, _ = os.StartProcess(path, []string{"cat"}, attr) })
	return p
}
