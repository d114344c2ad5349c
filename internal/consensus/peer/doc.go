// Package peer has the connections between nodes: the identity of a node on disk, the bootstrap
// of a cluster, the handshake and admission on the peer port, and raft's transport over it.
//
// Every connection between nodes begins with a handshake of both sides. Each side rejects a node
// that is not a member, that has another incarnation (a wiped disk), or whose history lacks what was
// seen of it (a rolled-back or copied directory; see rollback.go). A member that was added recently
// proves that with a [Voucher]. So no member can vote twice in a term. Only
// TLS authenticates the handshake; see [Security]. Without it, anyone who reaches the port and
// knows the members can forge one.
//
// [Identity] is the file with the node's identity; [Bootstrap] bootstraps a cluster; [Port]
// listens, dials and admits; [NewTransport] returns raft's transport over a port. Start reading
// at [Port].
package peer
