package cluster

import (
	"bytes"
	"io"
	"os"
	"strings"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// This file turns lines of a node's log into events. Unlike a poll of the node's status, the log misses no short term
// of a leader, and it works for any version of the binary.

// logInterval is how often a log is read, and so how late an event's time can be.
const logInterval = 25 * time.Millisecond

// loggedEvents maps log messages to events. Those about snapshots are hashicorp/raft's.
var loggedEvents = map[string]string{
	"became leader":             history.BecameLeader,
	"lost leadership":           history.LostLeadership,
	"snapshot complete up to":   history.SnapshotTaken,
	"Installed remote snapshot": history.SnapshotInstalled,
}

// openLog opens the node's log for reading, at its end.
func (m *member) openLog() (*os.File, error) {
	log, err := os.Open(m.log)
	if err != nil {
		return nil, err
	}
	if _, err := log.Seek(0, io.SeekEnd); err != nil {
		_ = log.Close()
		return nil, err
	}
	return log, nil
}

// followLog records the events in log until p has exited, and then closes log.
func (m *member) followLog(p *process, log *os.File) {
	defer log.Close()
	var unread bytes.Buffer
	for running := true; running; {
		select {
		case <-p.Done():
			running = false
		case <-time.After(logInterval):
		}
		_, _ = unread.ReadFrom(log) // after an error, events are missing, which makes the run inconclusive
		wholeLines := unread.Next(bytes.LastIndexByte(unread.Bytes(), '\n') + 1)
		for line := range strings.Lines(string(wholeLines)) {
			// A line is "TIME [LEVEL] LOGGER: MESSAGE: FIELDS", and may end after the message.
			_, rest, _ := strings.Cut(strings.TrimSpace(line), ": ")
			message, fields, _ := strings.Cut(rest, ": ")
			if what, ok := loggedEvents[message]; ok {
				m.cluster.recordEvent(m, what, fields)
			}
		}
	}
}
