// Package connlimit limits what incoming connections can make a node or a proxy spend. Each limit applies
// to a source address and to a whole port, because a caller can multiply anything smaller.
//
// A [Pool] holds the connections of one port. Until its server calls [Conn.Trust], a connection
//
//   - is evicted if the pool needs its place, so it cannot lock out a valid caller at the same address;
//   - pays for its handshake and its input from a budget of CPU time, and waits while that is used up.
//
// Nothing distinguishes a valid caller before its first request. So a flood of handshakes delays
// the new connections of its own address, and leaves established ones alone.
//
// [New] has the limits of a node, and [NewProxy] those of a proxy.
// docs/reference/limits.md lists what callers can spend.
package connlimit
