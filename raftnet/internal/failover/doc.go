// Package failover starts an election as soon as a quorum has no working leader, so that raft's
// own timeouts can be long enough for slow disks and networks.
//
// Every node pings every member over a dedicated connection. The response is a [Report], which
// waits neither for raft's main loop nor for the disk. A node is leaderless if it knows no leader,
// or if its leader:
//
//   - cannot be connected to: the process has exited;
//   - reports that it is no longer the leader;
//   - is silent for longer than a threshold. The threshold follows the peaks of the measured round
//     trips and of this node's own scheduling delays, as in Lifeguard (Dadgar et al., 2018);
//   - reports that it is stalled, for whatever reason, while this node has verified that its own
//     disk works. This threshold backs off, in case the next leader does no better.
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
