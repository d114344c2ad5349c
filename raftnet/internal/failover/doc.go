// Package failover starts an election as soon as a quorum has no working leader, so that raft's
// own timeouts can be long enough for slow disks and networks.
//
// Safety does not depend on this package. It only starts elections, with raft's rules for votes.
// A false alarm costs one unnecessary election.
//
// # Suspecting the leader
//
// Every node pings every member over a dedicated connection. The response is a [Report], which
// waits neither for raft's main loop nor for the disk. A node is "leaderless" if it knows no leader, or
// if its leader rejects connections, has stepped down, or is silent or stalled for longer than a threshold.
// A leader is "silent" while it does not respond to a ping. It is "stalled" while it responds, but reports
// that its work makes no progress.
//
// # Starting an election
//
// A leaderless node polls the voters with further pings. It campaigns if a quorum is leaderless and
// would vote for it, after giving better candidates time to do so. A minority therefore cannot depose
// a leader. Nor can a delay that affects all links, because it also delays the poll until the
// leader has responded.
//
// # When the whole cluster is slow
//
// An election does not help if every node is equally slow. These rules prevent an endless series of them:
//
//   - The threshold starts at a fixed time, and doubles for each election that did not help. An election
//     has helped once its leader commits in time.
//   - A node that is slow itself is more patient. It adds four times its own round trip to a quorum and, for a
//     stall, four times its own disk write: 2 s if that write takes 500 ms.
//   - A leader that is stuck in a disk write gets only the fixed time and that allowance for the disk, because
//     comparing the two disks shows directly whether an election would help.
//   - Time in which this node is paused or blocked does not count against the leader.
//   - A stall does not count while a large request keeps arriving, if two earlier leaders have stalled
//     in the same way. All links are then slow, and an election would only restart the transfer.
//
// # Layout
//
// Start reading at [Detector]. ping.go exchanges the pings, and report.go builds the responses.
// verdict.go decides whether this node is leaderless, poll.go counts its votes, and campaign.go starts the election.
package failover
