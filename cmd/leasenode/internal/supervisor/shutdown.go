//go:build unix

package supervisor

import (
	"syscall"

	"golang.org/x/sys/unix"
)

// shutdown passes a stop signal on to the processes that the user's command leaves behind, its "orphans".
//
// Suppose that the command is a shell script that runs a server. SIGTERM kills the script, but the server knows nothing
// of it, and keeps running. So the guard, the process that supervises the command, sends the server SIGTERM too.
type shutdown struct {
	signal syscall.Signal
	scope  scope        // who got the original signal: the command alone, its process group, or every process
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
