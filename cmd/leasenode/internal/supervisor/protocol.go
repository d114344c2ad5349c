package supervisor

import (
	"bufio"
	"fmt"
	"io"
	"strconv"
	"strings"
)

// message is a line between lock and its guard. What number and text mean depends on the
// kind.
type message struct {
	kind   messageKind
	number int64
	text   string
}

type messageKind string

// From the guard to lock.
const (
	msgPoll    messageKind = "poll"    // requests the remaining lease time
	msgStarted messageKind = "started" // the command has started; number: its process group
	msgFailed  messageKind = "failed"  // the command cannot be started; number: exit code, text: reason
	msgStopped messageKind = "stopped" // the command was stopped, and the guard cannot continue it; number: the signal
	msgFenced  messageKind = "fenced"  // the command was sent SIGTERM
	msgKilled  messageKind = "killed"  // the command was killed
	msgCtrlC   messageKind = "ctrl-c"  // Ctrl-C has killed the command without reaching the group of lock
	msgEnded   messageKind = "ended"   // all processes have exited; number: the command's exit code, or its negated signal

	msgSuspend   messageKind = "suspend"   // lock has to stop, as the command has; number: its process ID, or 0 for its group
	msgLeftovers messageKind = "leftovers" // processes that outlived the command were killed
)

// From lock to the guard.
const (
	msgRemaining   messageKind = "remaining" // response to msgPoll, in nanoseconds; 0: not held
	msgFence       messageKind = "fence"     // send the command SIGTERM
	msgKill        messageKind = "kill"      // kill the command
	msgIgnore      messageKind = "ignore"    // number: the set of signals that the command inherits as ignored
	msgSignal      messageKind = "signal"    // forward the signal with that number
	msgGroupSignal messageKind = "group"     // like msgSignal, but the process group of lock has received it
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
