// Package callstream has both sides of call streams: a client sends its concurrent calls as
// messages of one stream, and the server answers them on it (CallStreamService in
// leasepb/lease.proto). A unary gRPC call costs two sets of headers, buffers and wake-ups: on
// a busy leader more than consensus, disk and state machine together. On a stream it costs
// little more than its bytes.
//
// [Conn] is the client: a [grpc.ClientConnInterface] for generated clients. Deadlines,
// cancellation, statuses and the mark of unsent requests are those of a unary call. Calls
// that may take long, large calls and other methods stay unary, as do all calls while the
// server has no call streams. [DialOptions] are for every connection to a leasenode server.
//
// [Server] is the server. Package api gives it the handler, which runs the interceptors of
// unary calls.
//
// There is no order among calls, as in gRPC. When a stream breaks, all calls that were sent
// on it fail together.
//
// holder, api and internal/app/node may import it. It imports neither consensus nor storage.
// Start reading at [Conn.Invoke] and [Server.Stream].
package callstream
