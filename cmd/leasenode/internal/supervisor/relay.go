//go:build unix

package supervisor

import (
	"io"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// "leasenode lock" runs the user's command as a grandchild: the process "lock" starts a "guard", which starts the
// command. This file forwards the signals that lock receives, so that the command gets each exactly once, as if the
// user had started it directly.
//
// Where to forward a signal depends on whether it was sent to lock alone, to its process group, or to every process.
// The kernel does not tell the receiver. So lock and the guard each keep an idle child, called a probe, and look at
// whether it has received the signal too. Lock's probe is inside lock's process group, and the guard's is outside.
// Fencing does not depend on probes.
//
//	Which probes have it  It was sent to        The guard forwards it to
//	neither               lock alone            the command's main process
//	only lock's           lock's process group  the command's process group
//	both                  every process         nobody, since the command has it already

// scope is the set of processes to which a signal was sent.
type scope int

const (
	scopeProcess scope = iota // lock alone: kill, docker stop
	scopeGroup                // its process group: a terminal, a shell, timeout(1)
	scopeAll                  // every process, including the command: systemd
)

const (
	// relayDelay is how long a signal is held back. A sender that signals processes one by one needs time
	// to reach the probes.
	relayDelay = 50 * time.Millisecond
	// probeMemory is how long a signal that a probe has received is remembered. Within that time, the same signal
	// at lock is taken to be from the same sender.
	probeMemory = 5 * time.Second
)

// relay runs in lock. It holds each signal for relayDelay, and then tells the guard about it, and whether it has
// reached lock's probe too.
type relay struct {
	// probe is in lock's process group. Lock starts it, not the guard, because the kernel's job control treats a
	// group differently if one of its members has a parent in another group.
	probe probe
	queue []queuedSignal
}

type queuedSignal struct {
	signal syscall.Signal
	due    time.Duration // when to send it; like all times here, a reading of the monotonic clock
}

func (r *relay) add(sig syscall.Signal, now time.Duration) {
	r.queue = append(r.queue, queuedSignal{sig, now + relayDelay})
}

// flush sends the signals that are due, and returns how long to wait until the next call.
func (r *relay) flush(now time.Duration, t terminal, guard io.Writer) time.Duration {
	r.probe.poll(now)
	for ; len(r.queue) > 0; r.queue = r.queue[1:] {
		next := r.queue[0]
		if next.due > now {
			return next.due - now
		}

		reachedGroup := r.probe.take(next.signal, now)
		if !reachedGroup && r.probe.process == nil {
			// There is no probe, so guess: a signal that could be from the terminal has reached the whole group.
			reachedGroup = t.canSend(next.signal)
		}
		kind := msgSignal
		if reachedGroup {
			kind = msgGroupSignal
		}
		message{kind: kind, number: int64(next.signal)}.send(guard)
	}
	return maxDelay
}

// probe is an idle child process, in its parent's process group. It blocks all signals, so any that it receives
// stay pending, and can be read from /proc.
type probe struct {
	process   *os.Process                  // nil if unavailable
	seenUntil [maxSignal + 1]time.Duration // for each signal, until when it is remembered
}

func (p *probe) start() { p.process = startIdle() }

func (p *probe) is(pid int) bool { return p.process != nil && p.process.Pid == pid }

// stop kills the process. The signals that poll() has recorded stay remembered.
func (p *probe) stop() {
	if p.process != nil {
		_ = p.process.Kill()
		_, _ = p.process.Wait() // fails if the guard's loop has already reaped it
		p.process = nil
	}
}

// poll records the signals that are pending in the probe. A pending signal cannot be cleared from outside, and would
// hide the next one of its kind. So poll() then replaces the process with a new one.
func (p *probe) poll(now time.Duration) {
	if p.process == nil || readSignals(p.process.Pid, pendingSignals) == 0 {
		return
	}
	next := startIdle() // before the old probe is read and stopped, so that no signal is missed
	for sig := range readSignals(p.process.Pid, pendingSignals).all {
		p.seenUntil[sig] = now + probeMemory
	}
	p.stop()
	p.process = next
}

// take reports whether the probe has recently received sig, and forgets it.
func (p *probe) take(sig syscall.Signal, now time.Duration) bool {
	p.poll(now)
	seen := now < p.seenUntil[sig]
	p.seenUntil[sig] = 0
	return seen
}

// shutdown is the guard's note that the command was asked to stop. Suppose that the command is a shell script that
// runs a server. SIGTERM kills the script, and leaves the server behind as an orphan that knows nothing of the
// request. The guard then passes the signal on to it.
type shutdown struct {
	signal syscall.Signal
	scope  scope
	told   map[int]bool // the processes that tell() has handled
}

func newShutdown(sig syscall.Signal, to scope) *shutdown {
	return &shutdown{signal: sig, scope: to, told: map[int]bool{}}
}

// tell sends the signal once to each orphan that the original signal did not reach. group is the command's process
// group.
func (s *shutdown) tell(orphans []int, group int) {
	for _, pid := range orphans {
		if s.told[pid] {
			continue
		}
		s.told[pid] = true
		// An orphan may ignore the signal, as the background jobs of a script ignore SIGINT. It gets SIGTERM
		// instead.
		if readSignals(pid, ignoredSignals).has(s.signal) {
			_ = syscall.Kill(pid, syscall.SIGTERM)
			continue
		}
		missedSignal := s.scope == scopeProcess || (s.scope == scopeGroup && !isInGroup(pid, group))
		if missedSignal {
			_ = syscall.Kill(pid, s.signal)
		}
	}
}

// isInGroup reports whether an orphan belongs to a process group. Outside Linux, orphans cannot be listed, and the
// single "orphan" -group stands for the whole group, as in kill(2).
func isInGroup(pid, group int) bool {
	actual, _ := unix.Getpgid(pid)
	return actual == group || pid == -group
}
