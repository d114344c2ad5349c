// Package wire converts the types of package lease to and from protobuf, and its errors to and from
// gRPC statuses. The server and the client share these conversions, the message size limits and the
// operation names in errors.
//
// The sender of a message calls XToProto, and the receiver calls XFromProto. A mutation is a request that changes
// the state, such as an acquire.
//
// # Numbers
//
// The protocol uses milliseconds and package lease uses nanoseconds. Instants are rounded down. The
// remaining time is rounded down in the result of a mutation, because a holder relies on it. In
// reads and rejections it is rounded up, so that 0 means free. Both sides reject out-of-range
// numbers.
//
// # Strings
//
// Protobuf cannot encode invalid UTF-8, so a client must validate a request before it sends it. The
// conversions that return an error do that.
//
// # Errors
//
// [StatusOf] converts an error to a status whose ErrorInfo reason is the error's code. [FromCall]
// converts it back, for errors.Is and errors.As. It never confuses "not applied" with "unknown": a
// mutation that fails without a leasenode ErrorInfo is [lease.ErrOutcomeUnknown], unless it was
// marked by [Unsent].
//
// A code is the name of a kind of error, such as LEASE_HELD: see [lease.CodeOf]. A malformed response yields an
// error without a code, because only the caller knows whether its request could have had an effect.
//
// All functions are pure and safe for concurrent use. Clients link this package, so it imports
// neither consensus nor storage. Start reading at [StatusOf].
package wire
