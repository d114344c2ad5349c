// Package peer implements node identity, cluster bootstrap, and the connections between nodes,
// including raft's transport.
//
// Every connection starts with a mutual handshake. Each side rejects a node that is not a member,
// has a different incarnation (a wiped disk), or whose history contradicts its previous reports (a
// rolled-back or copied directory; see rollback.go). This prevents a member from voting twice in a
// term. A recently added member proves its membership with a [Voucher].
//
// Only TLS authenticates the handshake; see [Security]. Without it, anyone who can reach the port
// and knows the members can forge one.
//
// # Terms
//
//   - A node's name, such as n1, is chosen by the operator. The fields called ID hold it.
//   - An incarnation is the unique ID of a data directory. A node whose disk is wiped gets a new one.
//   - A raft ID identifies a name together with an incarnation: see [Membership.ServerID].
//   - A start is one run of a process on a data directory. It has a serial number, the start count, and a
//     random ID, the process nonce.
//   - A node's progress is the applied log index that it has last stored in its [Identity] file.
//   - The bootstrap creates a cluster from its initial members. Any later node joins it instead.
//   - The entry version is the version of the log's format.
//
// Start reading at [Port], then [Identity], [Bootstrap] and [NewTransport].
package peer
