//go:build unix

package supervisor

import (
	"os"
	"syscall"
	"time"
)

// "leasenode lock" forwards signals to its command, and must not forward one that the command has already received. But
// a process cannot tell whether a signal was sent only to it, or to a whole group of processes. A probe reveals that:
// if the probe has received the signal too, it was sent to a group.

// probeMemory is how long a signal that a probe has received is remembered. If the lock process receives the same
// signal within that time, both count as one.
const probeMemory = 5 * time.Second

// probe is an idle child process, in its parent's process group. It blocks all signals, so any that it receives
// stay pending, and can be read from /proc.
type probe struct {
	process   *os.Process                  // nil if unavailable
	seenUntil [maxSignal + 1]time.Duration // for each signal, until when it is remembered
}

func (p *probe) start() { p.process = startIdle() }

func (p *probe) available() bool { return p.process != nil }

func (p *probe) pending() signalSet { return readSignals(p.process.Pid, pendingSignals) }

func (p *probe) is(pid int) bool { return p.process != nil && p.process.Pid == pid }

// stop kills the process. The signals that poll() has recorded stay remembered.
func (p *probe) stop() {
	if p.process != nil {
		_ = p.process.Kill()
		_, _ = p.process.Wait() // fails if the process was already reaped
		p.process = nil
	}
}

// poll records the signals that are pending in the probe. A pending signal cannot be cleared from outside, and would
// hide the next one of its kind. So poll() then replaces the process with a new one.
func (p *probe) poll(now time.Duration) {
	if !p.available() || p.pending() == 0 {
		return
	}
	next := startIdle() // before the old probe is read and stopped, so that no signal is missed
	for sig := range p.pending().all {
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
