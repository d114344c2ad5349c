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
// that its work makes no progress. Both count only from the last commit that the follower has seen.
//
// # Starting an election
//
// A leaderless node polls the voters with further pings. It campaigns if a quorum is leaderless and
// would vote for it, after giving better candidates time to do so. A minority therefore cannot depose
// a leader.
//
// Suppose that all links suddenly become slow, so that every follower finds the leader silent. The poll counts only the
// pings that were sent after the suspicion began, and those are just as slow. So the leader's late response arrives
// before the poll is complete, and ends the suspicion.
//
// # When the whole cluster is slow
//
// An election does not help if every node is equally slow. To prevent an endless series of elections, a follower's
// thresholds grow with the signs of general slowness. By default, they are:
//
//	silent leader                 300 ms × backoff + 4 × roundTrip
//	stalled leader                1.2 s  × backoff + 4 × roundTrip + 4 × diskWrite
//	leader stuck in a disk write  1.2 s                            + 4 × diskWrite
//
// roundTrip is the follower's own round trip to a quorum, and diskWrite is the duration of a test write to its own
// disk. backoff starts at 1, doubles for each election whose winner had to be replaced too, and is reset when a leader
// works. The last row needs neither backoff nor roundTrip, because comparing the two disks shows directly whether an
// election would help.
//
// A leader that is short of CPU reports how long its work waits for one, up to [MaxCPUDelay]. The 300 ms then grow by
// four times that delay. The result also replaces the 1.2 s, if it is longer.
//
// Time in which the follower is itself paused or blocked does not count against the leader.
//
// A leader can also stall because a large request takes long to reach its followers. Its own link may be bad, so it is
// replaced. But if three leaders in a row stall like that, all links are slow, and another election would only restart
// the transfer. So the third leader stays for as long as its data keeps arriving.
//
// # Layout
//
// Start reading at [Detector]. ping.go exchanges the pings, and report.go builds the responses.
// verdict.go decides whether this node is leaderless, poll.go counts its votes, and campaign.go starts the election.
package failover
