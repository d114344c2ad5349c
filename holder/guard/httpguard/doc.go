// Package httpguard enforces fencing tokens in an HTTP service. Clients hold the leases and send
// their tokens in headers. Package grpcguard does the same for gRPC.
//
// A client calls [SetToken] on each request and [ErrorOf] on the response. The service has two
// options:
//
//   - If its data is in a database or object store, each handler extracts the token with [TokenOf],
//     checks it as part of the write (see packages sqlguard and objectguard), and reports
//     rejections with [WriteError].
//   - Otherwise, the middleware [Handler] runs requests under a [guard.Guard]. All instances of the
//     service must share that guard; package fileguard works for instances on one machine.
//
// A token is not a credential: anyone who can read the key knows its epoch. Authenticate clients
// separately.
package httpguard
