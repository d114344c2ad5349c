package core

import "time"

const (
	// maxQuarantine gives a service manager time to restart the replica before the key can crash
	// another. Kubernetes waits 10 s.
	maxQuarantine = 15 * time.Second
	// minQuarantine is the shortest TTL of a lease.
	minQuarantine = 100 * time.Millisecond
)

// Quarantine returns how long no replica serves the keys that an application was starting when it crashed.
//
// The more suspects there are, the less likely each is to be at fault. So maxQuarantine is divided among
// them: a single suspect gets 15 s, and each of three gets 5 s.
func Quarantine(suspects int) time.Duration {
	share := maxQuarantine / time.Duration(suspects)
	return max(minQuarantine, share.Truncate(time.Millisecond))
}
