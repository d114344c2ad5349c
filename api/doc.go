// Package api implements a node's gRPC servers, for clients and for forwarding between nodes.
//
// The Go API of this package is unstable and may change in any release. The supported interfaces
// are the protocol in leasepb/lease.proto and the client packages holder and holder/client.
//
// A node has two ports. Clients connect to the API port, and the other nodes to the peer port. The files of
// this package share these terms:
//
//   - A mutation is a request that changes the state, such as an acquire. The leader proposes it, which means
//     that it appends the mutation to the Raft log. Its outcome is the result or the error of applying it.
//   - A linearizable read sees every change that was acknowledged before it. A stale read may be outdated.
//   - A call stream is one gRPC stream that carries many small calls. See package callstream.
//   - The policy is the optional file of permissions and quotas. It refers to a client by its identity, which is
//     the name that the client has proved with a certificate or a token.
//   - A new leader opens its term by committing its first log entry. Until then, its state may be incomplete.
//
// Consensus, state and peer connections are injected as [Consensus], [State] and [Peers]. A
// request, unary or on a call stream, takes this path:
//
//   - The receiving node authenticates its headers and reserves its memory. Only then does it read,
//     authorize and validate it.
//   - The leader proposes a mutation. For a linearizable read it confirms its leadership and then
//     reads the state.
//   - Any other node forwards the request to the leader's peer port. That server ([NewPeerServer])
//     never forwards, so there are no loops even if nodes disagree about the leader.
//   - Any node serves a stale read from its local state.
//
// The server never retries a mutation that it has sent. Without a response, that mutation fails
// with [lease.ErrOutcomeUnknown]. An unsent one fails with [lease.ErrUnavailable]. The client
// decides whether a retry is safe.
//
// Most limits apply to each flow separately. A flow is all the traffic of one client, which is
// known by its authenticated identity or else by its address. See package flow.
//
// Package admission limits incoming calls, package sendbudget limits the memory of unread responses,
// and package watch serves watches.
//
// The caller of Serve owns the listener and the goroutine. Only [Health] runs background
// goroutines. Lease requests are logged only at debug level, because keys, owners and attributes
// are user data.
//
// Package node assembles the servers. Start reading at [NewPublicServer] and route.go.
package api
