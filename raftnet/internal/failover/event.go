package failover

// Event is a decision of the detector, and a label of leasenode_failover_events_total.
type Event string

// The events.
const (
	Suspected  Event = "suspected"  // this node considers its leader failed
	Recovered  Event = "recovered"  // the suspected leader works again: a false alarm
	Campaigned Event = "campaigned" // a quorum is leaderless, and this node has started an election
)
