package main

import (
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// queuePosition describes the current owner and, if known, the position in the wait queue.
func queuePosition(held lease.HeldError) string {
	text := fmt.Sprintf("held by %q at epoch %d, for another %s unless renewed",
		held.Record.Owner, held.Record.Epoch, roundedDuration(held.Remaining))
	if held.QueuePosition > 0 {
		text += fmt.Sprintf("; queue position %d", held.QueuePosition)
	}
	return text
}
