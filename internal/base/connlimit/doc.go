// Package connlimit limits the file descriptors and the CPU time that incoming connections can make a node or a
// proxy spend. The limits apply to each source address and to each port as a whole. A limit for each connection
// would be useless, because a caller can open more.
//
// A [Pool] holds the connections of one port. A connection is untrusted until its server has authenticated the
// caller, and calls [Conn.Trust]. An untrusted connection
//
//   - is evictable: the pool may close it to admit a new one, so it cannot lock out a valid caller at the same
//     address;
//   - pays for its TLS handshake and its traffic from a budget of CPU time, and waits while that is used up.
//
// An address is known once a connection from it has been trusted. A pool has one budget for the known addresses
// and one for all others, so that strangers cannot keep regular callers from reconnecting.
//
// A valid caller looks like any other until its first request. So a flood of handshakes does delay new
// connections from the flood's own address. It never delays trusted connections.
//
// [New] has the limits of a node, and [NewProxy] those of a proxy. docs/reference/limits.md lists what callers
// can spend.
package connlimit
