// Package api serves the gRPC API of a node, for clients and for forwarding between
// nodes. leasepb/lease.proto is the reference of the API.
//
// It takes consensus, state and connections to the other nodes as interfaces
// ([Consensus], [State], [Peers]). A request takes this path:
//
//   - Any node refuses a request outside a limit before anything else.
//   - On the leader a mutation is proposed, and a linearizable read confirms
//     leadership and then reads the state.
//   - Any other node forwards the request unchanged to the leader, once, over the peer
//     port, and returns the answer. The server of the peer port ([NewPeerServer]) never
//     forwards, so there are no loops, even if two nodes disagree about the leader.
//   - The node that is asked answers a stale read from its local state.
//   - A call on a call stream takes the same path (package callstream).
//
// The server never retries. A mutation that was sent without an answer is
// [lease.ErrOutcomeUnknown], one that was not sent is [lease.ErrUnavailable]. The client
// retries, because it knows what is safe.
//
// Time: the remaining time in a read is counted on the leader's reading of the cluster
// clock, but only the clock in the log decides that a lease has ended. If the two
// differ, the leader first writes its reading to the log.
//
// Package watch serves watches, and package sendbudget bounds the memory for messages that
// clients do not read.
//
// The gRPC servers are returned fully configured; the caller of Serve owns the listener
// and the goroutine. Only [Health] has a goroutine of its own. Requests are logged at
// debug only, because keys, owners and attributes are user data.
//
// internal/app/node may import it. Start reading at [NewPublicServer]; route.go has the path of a
// request.
package api
