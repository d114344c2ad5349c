//go:build unix

package supervisor

import (
	"io"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// This file forwards signals, so that each reaches the same processes as it would without lock, once.
//
// That depends on whether a signal was sent to lock alone, to its process group, or to every process.
// The kernel does not tell the receiver. So lock and the guard each keep an idle child, called a
// probe, and look at whether it has received the signal too. Lock's probe is inside lock's process
// group, and the guard's is outside. Fencing does not depend on probes.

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
	// probeMemory is how long a probe's signal is remembered, for lock to report the same one.
	probeMemory = 5 * time.Second
)

// relay holds the signals of lock until their scope is known, and sends them to the guard.
type relay struct {
	// probe is a child of lock. A child of the guard would keep lock's process group from being
	// orphaned, which changes how the kernel stops and hangs up its other members.
	probe probe
	queue []queuedSignal
}

type queuedSignal struct {
	signal syscall.Signal
	due    time.Duration
}

func (r *relay) add(sig syscall.Signal, now time.Duration) {
	r.queue = append(r.queue, queuedSignal{sig, now + relayDelay})
}

// flush sends the signals that are due, and returns when to call it again.
func (r *relay) flush(now time.Duration, t terminal, guard io.Writer) time.Duration {
	r.probe.poll(now)
	for ; len(r.queue) > 0; r.queue = r.queue[1:] {
		next := r.queue[0]
		if next.due > now {
			return next.due - now
		}

		reachedGroup := r.probe.take(next.signal, now)
		if !reachedGroup && r.probe.process == nil {
			reachedGroup = t.canSend(next.signal) // the best guess without a probe
		}
		kind := msgSignal
		if reachedGroup {
			kind = msgGroupSignal
		}
		message{kind: kind, number: int64(next.signal)}.send(guard)
	}
	return maxDelay
}

// probe is an idle child process, in its parent's process group, in which signals stay pending.
type probe struct {
	process   *os.Process                  // nil if unavailable
	seenUntil [maxSignal + 1]time.Duration // for each signal, until when it is remembered
}

func (p *probe) start() { p.process = startIdle() }

func (p *probe) is(pid int) bool { return p.process != nil && p.process.Pid == pid }

// stop kills the process. What poll has recorded still applies.
func (p *probe) stop() {
	if p.process != nil {
		_ = p.process.Kill()
		_, _ = p.process.Wait() // waitForChildren may have reaped it
		p.process = nil
	}
}

// poll records the signals that are pending in the probe ("ShdPnd" in /proc). They cannot be cleared,
// so it then replaces the process.
func (p *probe) poll(now time.Duration) {
	if p.process == nil || readSignals(p.process.Pid, "ShdPnd") == 0 {
		return
	}
	next := startIdle() // first, so that no signal is missed
	for sig := range readSignals(p.process.Pid, "ShdPnd").all {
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

// shutdown is a request to stop that the command has received. Processes that the command leaves
// behind inherit it, such as a service whose shell script has died from SIGTERM.
type shutdown struct {
	signal syscall.Signal
	scope  scope
	told   map[int]bool // the processes that tell has handled
}

func newShutdown(sig syscall.Signal, to scope) *shutdown {
	return &shutdown{signal: sig, scope: to, told: map[int]bool{}}
}

// tell sends the signal to each orphan that has not received it. group is that of the command.
func (s *shutdown) tell(orphans []int, group int) {
	for _, pid := range orphans {
		if s.told[pid] {
			continue
		}
		s.told[pid] = true
		if readSignals(pid, "SigIgn").has(s.signal) { // a script's background jobs ignore SIGINT
			_ = syscall.Kill(pid, syscall.SIGTERM)
			continue
		}
		missedSignal := s.scope == scopeProcess || (s.scope == scopeGroup && !isInGroup(pid, group))
		if missedSignal {
			_ = syscall.Kill(pid, s.signal)
		}
	}
}

// isInGroup reports whether a result of orphans belongs to a process group.
func isInGroup(pid, group int) bool {
	actual, _ := unix.Getpgid(pid)
	return actual == group || pid == -group
}
