//go:build unix

package supervisor

import (
	"io"
	"syscall"
	"time"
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

// relayDelay is how long a signal is held back. A sender that signals processes one by one needs time
// to reach the probes.
const relayDelay = 50 * time.Millisecond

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
		kind := r.messageFor(next.signal, now, t)
		message{kind: kind, number: int64(next.signal)}.send(guard)
	}
	return maxDelay
}

// messageFor returns msgGroupSignal if sig has reached lock's whole process group, and otherwise msgSignal.
func (r *relay) messageFor(sig syscall.Signal, now time.Duration, t terminal) messageKind {
	reachedProbe := r.probe.take(sig, now)
	switch {
	case reachedProbe:
		return msgGroupSignal
	case !r.probe.available() && t.canSend(sig): // assume that it is from the terminal, which signals whole groups
		return msgGroupSignal
	default:
		return msgSignal
	}
}
