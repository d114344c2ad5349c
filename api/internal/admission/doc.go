// Package admission decides whether and when a node starts a client's call. Each limit applies per
// flow (see package flow), so that one client cannot delay the others. In the order of a call:
//
//   - [FlowLimiters.PacedRead] limits how fast a connection is read.
//   - [CallBudget] limits the memory of the calls in progress.
//   - [Quotas] enforces the request rate and the number of watches that the policy allows.
//   - [FlowLimiters] limits concurrency.
//
// docs/internals/architecture.md lists all overload limits. Package api tests these with real
// servers. Start reading at [FlowLimiters.Unary].
package admission
