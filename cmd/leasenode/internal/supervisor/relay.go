//go:build unix

package supervisor

import (
	"io"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// scope is the set of processes to which a signal was sent. The kernel does not tell a receiver,
// so lock observes a probe inside its process group, and the guard observes one outside. Each signal
// then reaches the same processes as without lock, once. Fencing does not depend on probes.
type scope int

const (
	scopeProcess scope = iota // lock alone: kill, docker stop
	scopeGroup                // its process group: a terminal, a shell, timeout(1)
	scopeAll                  // every process, including the command: systemd
)

const (
	relayDelay  = 50 * time.Millisecond // for a sender that signals processes one by one
	probeMemory = 5 * time.Second       // for lock to report a signal that a probe has received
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
		kind := msgSignal
		if r.probe.take(next.signal, now) || r.probe.process == nil && t.canSend(next.signal) {
			kind = msgGroupSignal
		}
		message{kind: kind, number: int64(next.signal)}.send(guard)
	}
	return maxDelay
}

// probe is an idle child process, in its parent's process group, in which signals stay pending.
type probe struct {
	process   *os.Process // nil if unavailable
	seenUntil [maxSignal + 1]time.Duration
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

// poll records pending signals. Only a new process can detect them again.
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
	told   map[int]bool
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
		} else if s.scope == scopeProcess || s.scope == scopeGroup && !isInGroup(pid, group) {
			_ = syscall.Kill(pid, s.signal)
		}
	}
}

// isInGroup reports whether a result of orphans belongs to a process group.
func isInGroup(pid, group int) bool {
	actual, _ := unix.Getpgid(pid)
	return actual == group || pid == -group
}
