package ondemand

import "maps"

// Reason says why a replica has given up a key.
type Reason string

// The reasons.
const (
	ReasonBalance    Reason = "balance"    // the replica had more than its share
	ReasonPriority   Reason = "priority"   // a peer has a higher [Config.Priority]
	ReasonRequested  Reason = "requested"  // a [Guest] has asked for the key
	ReasonDrain      Reason = "drain"      // see [Replica.Drain]
	ReasonEvacuation Reason = "evacuation" // see [ModeEvacuating]
	ReasonRejected   Reason = "rejected"   // the key stayed provisional, or [Config.Work] returned [ErrRefused]
	ReasonIdle       Reason = "idle"       // see [Config.IdleTimeout]
	ReasonDisplaced  Reason = "displaced"  // see [Config.MaxKeys]
	ReasonLost       Reason = "lost"       // the lease was lost; see also [Config.StopWhenFenced]
	ReasonFailed     Reason = "failed"     // [Config.Start] failed, or [Config.Work] returned
)

func newMoves() map[Reason]uint64 {
	return map[Reason]uint64{
		ReasonBalance:    0,
		ReasonPriority:   0,
		ReasonRequested:  0,
		ReasonDrain:      0,
		ReasonEvacuation: 0,
		ReasonRejected:   0,
		ReasonIdle:       0,
		ReasonDisplaced:  0,
		ReasonLost:       0,
		ReasonFailed:     0,
	}
}

// Metrics is a snapshot of a replica for monitoring. Package holdermetrics exports it to Prometheus.
type Metrics struct {
	// Keys counts the keys that have started and are not stopping.
	Keys int
	// Peers counts the other replicas to which this one can move keys.
	Peers int
	// Accepting is false while the replica is draining, full or not in normal mode, or its starts keep failing.
	Accepting bool
	// Moves counts the keys that the replica has given up. It has an entry for every reason.
	Moves map[Reason]uint64
}

// Metrics returns a snapshot. It does not contact the cluster.
func (r *Replica[T]) Metrics() Metrics {
	r.mu.Lock()
	defer r.mu.Unlock()
	return Metrics{
		Keys:      r.keys.running(),
		Peers:     len(r.placer.loadsLocked().peers),
		Accepting: r.placer.wantsFreeKeysLocked(),
		Moves:     maps.Clone(r.moves),
	}
}
