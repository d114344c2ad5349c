// Package failover starts an election as soon as a quorum has no working leader, so that raft's
// own timeouts can be long enough for slow disks and networks.
//
// Every node pings every member over a dedicated connection. The response is a [Report], which
// waits neither for raft's main loop nor for the disk. A node is leaderless if it knows no leader, or
// if its leader rejects connections, has stepped down, or is silent or stalled beyond the threshold.
//
// The threshold is a fixed time, doubled for each election that did not help, plus four times what
// this node now needs to do the same work: a round trip to a quorum and, for a stall, a write. An
// election has helped once its leader commits in time. A write that hangs is compared only with a write.
// Time in which this node is paused or blocked does not count. Nor does a stall during which a large
// request keeps arriving, if two earlier leaders have stalled in the same way.
//
// A leaderless node polls the voters with further pings. It campaigns if a quorum is leaderless and
// would vote for it, after giving better candidates time to do so. A minority therefore cannot depose
// a leader. Nor can a delay that affects all links, because it also delays the poll until the
// leader has responded.
//
// Safety does not depend on this package. It only starts elections, with raft's rules for votes.
// A false alarm costs one unnecessary election.
//
// Start reading at [Detector].
package failover
