// Package callstream multiplexes concurrent calls on one gRPC stream (CallStreamService in
// streampb/stream.proto). On a busy leader, the headers, buffers and wake-ups of unary calls cost
// more than consensus, disk and state machine together. A call on a stream costs little more than
// its bytes.
//
// [Conn] is the client, a [grpc.ClientConnInterface] for generated stubs. Deadlines, cancellation,
// statuses and the marking of unsent requests work as for unary calls. Long-running calls, large
// calls and unsupported methods stay unary, as do all calls to an endpoint without call streams.
// Every connection to a leasenode server needs [DialOptions].
//
// [Server] is the server. Package api supplies a handler that runs the unary interceptors.
//
// A caller must know whether a failed call may have been executed. An error is therefore marked with
// [wire.Unsent] if the request certainly reached no handler. After any other transport error, the outcome is
// unknown.
//
// Calls are unordered, as in gRPC. When a stream breaks, all calls in flight on it fail.
//
// Clients link this package, so it imports neither consensus nor storage. Start reading at
// [Conn.Invoke] and [Server.Stream].
package callstream
