// Package admission decides whether and when a node starts a client's call. Each limit applies per
// flow (see package flow), so that one client cannot delay the others. In the order of a call:
//
//   - [FlowLimiters.PacedRead] limits how fast a connection is read.
//   - [CallBudget] limits the memory of the calls in progress.
//   - [Quotas] enforces the request rate and the number of watches that the policy allows.
//   - [FlowLimiters] limits concurrency.
//
// A flow is all the traffic of one client, which is known by its authenticated identity or else by its address.
//
// A waiter is a client that waits for a held key. It sends a series of short acquires, called polls. Each poll
// starts before the previous one ends, so that the waiter keeps its position in the key's queue.
//
// docs/internals/architecture.md lists all overload limits. Package api tests these with real
// servers. Start reading at [FlowLimiters.Unary].
package admission
