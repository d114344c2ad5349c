package storage

import "time"

// The definition of a hang. The watchdog wakes up every wakeInterval and counts its wake-ups
// instead of reading a clock: if the process was stopped or the machine suspended, there were
// no wake-ups, so that does not look like a hanging disk.
const (
	wakeInterval = 100 * time.Millisecond
	// The disk of a leader hangs if each of the last two windows of windowWakes wake-ups had more
	// than maxBusyWakes busy ones.
	windowWakes  = 30
	maxBusyWakes = 20
	// The disk of a follower hangs after followerWakes consecutive busy wake-ups. That is
	// longer, because the cluster works without the follower, and because one stall must not
	// stop all nodes if they share a disk.
	followerWakes = 300
)

// hangMeter counts busy wake-ups.
type hangMeter struct {
	busy [2 * windowWakes]bool // a ring
	next int
	// streak is the number of consecutive busy wake-ups up to now.
	streak int
}

// wake records one wake-up.
func (m *hangMeter) wake(busy bool) {
	m.busy[m.next] = busy
	m.next = (m.next + 1) % len(m.busy)
	m.streak++
	if !busy {
		m.streak = 0
	}
}

// count returns the number of busy wake-ups in the latest window and in the one before.
func (m *hangMeter) count() (latest, before int) {
	for i := range m.busy {
		if !m.busy[(m.next+i)%len(m.busy)] {
			continue
		}
		if i < windowWakes {
			before++
		} else {
			latest++
		}
	}
	return latest, before
}

// hangs returns an error if the disk of a node with that role hangs.
func (m *hangMeter) hangs(role RaftRole, op string) *HangError {
	latest, before := m.count()
	switch {
	case role == RoleLeader && latest > maxBusyWakes && before > maxBusyWakes:
		return &HangError{Op: op, Role: role, Busy: time.Duration(latest+before) * wakeInterval, Of: 2 * windowWakes * wakeInterval}
	case m.streak >= followerWakes:
		return &HangError{Op: op, Role: role, Busy: followerWakes * wakeInterval, Of: followerWakes * wakeInterval}
	default:
		return nil
	}
}
