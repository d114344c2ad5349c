// Package admission decides whether and when a node starts a client's call.
//
// A flow is all the traffic of one client, which is known by its authenticated identity or else by its address. Each
// limit applies per flow, so that one client cannot delay the others. A call passes the limits in this order:
//
//   - [FlowLimiters.PacedRead] limits how fast a connection is read.
//   - [CallBudget] limits the memory of the calls in progress.
//   - [Quotas] enforces the request rate and the number of watches that the policy allows.
//   - [FlowLimiters] limits concurrency.
//
// A waiter is a client that waits for a held key. It sends a series of short acquires, called polls. Each poll
// starts before the previous one ends, so that the waiter keeps its position in the key's queue.
//
// docs/internals/overload.md lists all overload limits. Package api tests these with real
// servers. Start reading at [FlowLimiters.Unary].
package admission
