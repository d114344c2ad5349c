package supervisor

import (
	"bufio"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// message is a line of text between two processes: "lock", which holds the lease for "leasenode lock", and its child,
// the "guard", which runs the user's command. Each kind below says what its number and text mean.
type message struct {
	kind   messageKind
	number int64
	text   string
}

type messageKind string

// From the guard to lock.
const (
	// msgPoll requests the remaining lease time.
	msgPoll messageKind = "poll"
	// msgStarted reports that the command has started. The number is its process group.
	msgStarted messageKind = "started"
	// msgFailed reports that the command cannot be started. The number is the exit code, and the text the
	// reason.
	msgFailed messageKind = "failed"
	// msgStopped reports that the command is suspended and stays so, for example because it has read from the terminal
	// while in the background. The number is the signal that suspended it.
	msgStopped messageKind = "stopped"
	// msgSuspend tells lock to suspend itself, because Ctrl-Z has suspended the command. The number is lock's process
	// ID, or 0 to suspend lock's whole process group.
	msgSuspend messageKind = "suspend"
	// msgFenced reports that the guard has interrupted the command's work, because the lease is no longer held.
	msgFenced messageKind = "fenced"
	// msgKilled reports that the command was killed.
	msgKilled messageKind = "killed"
	// msgOrphansKilled reports that processes which outlived the command were killed.
	msgOrphansKilled messageKind = "leftovers"
	// msgCtrlC reports that Ctrl-C has killed the command without reaching lock's process group.
	msgCtrlC messageKind = "ctrl-c"
	// msgEnded reports that all processes have exited. The number is the command's exit code, or the
	// negated signal that killed it.
	msgEnded messageKind = "ended"
)

// From lock to the guard.
const (
	msgRemaining   messageKind = "remaining" // response to msgPoll, in nanoseconds; 0: not held
	msgFence       messageKind = "fence"     // send the command SIGTERM
	msgKill        messageKind = "kill"      // kill the command
	msgIgnore      messageKind = "ignore"    // number: the set of signals that the command inherits as ignored
	msgSignal      messageKind = "signal"    // forward the signal with that number
	msgGroupSignal messageKind = "group"     // like msgSignal, for a signal to lock's whole process group
)

// send writes m. It ignores errors: they mean that the peer has exited, which the reader detects.
func (m message) send(w io.Writer) {
	text := strings.ReplaceAll(m.text, "\n", " ")
	_, _ = fmt.Fprintf(w, "%s %d %s\n", m.kind, m.number, text)
}

// receive sends the messages from r to messages, and closes it when r ends.
func receive(r io.Reader, messages chan<- message) {
	defer close(messages)
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		kind, rest, _ := strings.Cut(lines.Text(), " ")
		number, text, _ := strings.Cut(rest, " ")
		n, err := strconv.ParseInt(number, 10, 64)
		if err != nil {
			return // the peer does not speak this protocol
		}
		messages <- message{messageKind(kind), n, text}
	}
}
