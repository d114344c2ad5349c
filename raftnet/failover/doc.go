// Package failover detects that the leader's process has ended. The best candidate then stands
// for election at once, instead of after raft's election timeout.
//
// When the last raft connection from the leader closes, a follower probes the leader's port. If
// the port refuses connections, or the process that answers is not the leader, the follower
// polls the other voters. If a majority, itself included, finds the leader gone, and no other
// node has a more complete log, the follower stands for election. If the leader is slow, stopped
// or isolated, raft's own timeout decides. A minority cannot depose a leader.
//
// Safety does not depend on this package. It only starts elections of raft, with raft's rules
// for votes. A wrong suspicion costs one unnecessary election.
//
// Of this module, it imports only packages peer and wakeup. Start reading at [Detector].
package failover
