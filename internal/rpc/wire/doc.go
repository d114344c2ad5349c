// Package wire converts between package lease and the protocol: records, requests, answers,
// pages and watch updates to and from protobuf, and errors to and from gRPC statuses. The
// server and the client use the same conversions, so they cannot disagree. It also has what
// both sides have to know: the size limits of messages, and the names of operations in
// errors.
//
// # Numbers
//
// The protocol has whole milliseconds, the domain nanoseconds. Instants are rounded down.
// The remaining time of a lease is rounded down in the answer to a mutation, since a holder
// relies on it. In a read and a rejection it is rounded up, so that 0 means free. Both sides
// refuse a number that does not fit.
//
// # Failures
//
// [StatusOf] converts an error to a status whose ErrorInfo has the error's code as its
// reason. [FromCall] converts the failure of a call back to an error of package lease, for
// errors.Is and errors.As. It never confuses "not done" with "unknown": a mutation that
// failed without a leasenode ErrorInfo is [lease.ErrOutcomeUnknown], unless its request was
// marked with [Unsent].
//
// All functions are pure and safe for concurrent use. The package imports neither consensus
// nor storage, so that a holder can embed it. Start reading at [StatusOf].
package wire
