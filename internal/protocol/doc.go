// Package protocol has what the implementations of [lease.Store] share, and their callers do not need: the [Mutation]
// that a node logs, the [Poll] of a waiting acquire, the validation of requests, and the rules for retries.
//
// A name belongs in package lease, which is public, only if an application passes, receives or matches it, or needs it
// to build or read such a value. This package imports only lease and the standard library.
package protocol
