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
// Start reading at [Port], then [Identity], [Bootstrap] and [NewTransport].
package peer
