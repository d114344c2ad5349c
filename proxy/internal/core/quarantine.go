package core

import "time"

const (
	// firstQuarantine gives a service manager time to restart the replica before the key can crash
	// another. Kubernetes waits 10 s.
	firstQuarantine = 15 * time.Second
	// repeatedQuarantine applies to a key whose previous quarantine ended within probation.
	repeatedQuarantine = time.Minute
	probation          = 5 * time.Minute
	// minQuarantine is the shortest TTL of a lease.
	minQuarantine = 100 * time.Millisecond
)

// Quarantine returns how long no replica serves a key that may have crashed or hung its
// application. suspects counts all such keys. sincePrevious is the time since the end of the key's previous
// quarantine, or Never.
//
// The more suspects there are, the less likely each is to be at fault. So firstQuarantine is divided among
// them: a single suspect gets 15 s, and each of three gets 5 s.
func Quarantine(suspects int, sincePrevious time.Duration) time.Duration {
	if sincePrevious < probation {
		return repeatedQuarantine
	}
	share := firstQuarantine / time.Duration(suspects)
	return max(minQuarantine, share.Truncate(time.Millisecond))
}
