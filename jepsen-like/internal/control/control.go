// Package control is the protocol through which the harness, the program that runs a chaos test, sets the
// clock and disk faults of a chaosnode, a node that is built for such tests.
//
// The harness writes numbered JSON commands, one per line, to the node's standard input. The node writes
// responses with matching numbers, and events, to its standard output. It exits when its input closes.
package control

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"

	"github.com/leasenode/leasenode/internal/chaos/faults"
)

// Command is a request to a node. Nil fields change nothing.
type Command struct {
	Number int                `json:"number"`
	Clock  *faults.ClockState `json:"clock,omitempty"`
	Disk   *faults.DiskState  `json:"disk,omitempty"`
}

// Response acknowledges a command once it is in effect, or carries an Event without a Number.
type Response struct {
	Number int           `json:"number"`
	Error  string        `json:"error,omitempty"`
	Event  *faults.Event `json:"event,omitempty"`
	// DiskFailed means that a log write has failed, so the node is about to exit.
	DiskFailed bool `json:"disk_failed,omitempty"`
}

// WriteEvent writes an event, in one write to out.
func WriteEvent(out io.Writer, e faults.Event) error {
	if err := json.NewEncoder(out).Encode(Response{Event: &e}); err != nil {
		return fmt.Errorf("write event %q: %w", e.What, err)
	}
	return nil
}

// Clock and Disk are the targets of commands.
type (
	Clock interface {
		Set(state faults.ClockState) error
	}
	Disk interface {
		Set(state faults.DiskState) error
		Failed() bool
	}
)

// Serve executes commands until EOF, and then returns nil. Each response is one write to out.
func Serve(in io.Reader, out io.Writer, clock Clock, disk Disk) error {
	lines := bufio.NewScanner(in)
	responses := json.NewEncoder(out)
	for lines.Scan() {
		var c Command
		err := json.Unmarshal(lines.Bytes(), &c)
		if err == nil && c.Clock != nil {
			err = clock.Set(*c.Clock)
		}
		if err == nil && c.Disk != nil {
			err = disk.Set(*c.Disk)
		}
		response := Response{Number: c.Number, DiskFailed: disk.Failed()}
		if err != nil {
			response.Error = err.Error()
		}
		if err := responses.Encode(response); err != nil {
			return fmt.Errorf("write response: %w", err)
		}
	}

	if err := lines.Err(); err != nil {
		return fmt.Errorf("read command: %w", err)
	}
	return nil
}
