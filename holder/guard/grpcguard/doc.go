// Package grpcguard enforces fencing tokens in a gRPC service. Clients hold the leases and send
// their tokens as metadata. Package httpguard does the same for HTTP.
//
// A client attaches its token with [WithToken] and decodes errors with [ErrorOf]. The service has
// two options:
//
//   - If its data is in a database or object store, each method extracts the token with [TokenOf],
//     checks it as part of the write (see packages sqlguard and objectguard), and converts
//     rejections with [StatusOf].
//   - Otherwise, the interceptor [Server.Unary] runs methods under a [guard.Guard]. All instances
//     of the service must share that guard; package fileguard works for instances on one machine.
//
// There is no stream interceptor, because an open stream would block the next owner. Call
// [guard.Guard.Do] for each message that writes instead.
//
// A token is not a credential: anyone who can read the key knows its epoch. Authenticate clients
// separately.
package grpcguard
