package core

import "time"

const (
	// maxQuarantine gives a service manager time to restart the replica before the key can crash
	// another. Kubernetes waits 10 s.
	maxQuarantine = 15 * time.Second
	// minQuarantine is the shortest TTL of a lease.
	minQuarantine = 100 * time.Millisecond
	// maxSuspension is the longest backoff of any alarm.
	maxSuspension = 5 * time.Minute
	// RelapseTime is how soon after a suspension a crash counts as another one of the same alarm.
	RelapseTime = time.Minute
)

// Quarantine returns how long no replica serves the keys that an application was starting when it crashed.
//
// The more suspects there are, the less likely each is to be at fault. So maxQuarantine is divided among
// them: a single suspect gets 15 s, and each of three gets 5 s.
func Quarantine(suspects int) time.Duration {
	share := maxQuarantine / time.Duration(suspects)
	return max(minQuarantine, share.Truncate(time.Millisecond))
}

// Suspension returns how long the alarms of a suspect wait. previous is the last such wait if this is a relapse, or 0.
// The jitter, from 0 to 1, keeps several suspects from crashing together again, so that the innocent start over.
func Suspension(suspects int, previous time.Duration, jitter float64) time.Duration {
	wait := min(2*max(Quarantine(suspects), previous), maxSuspension)
	if suspects > 1 {
		wait -= time.Duration(float64(wait) * jitter / 4)
	}
	return wait.Truncate(time.Millisecond)
}
