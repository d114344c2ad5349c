// Package leasetest provides test doubles for [lease.Store]:
//
//   - [Memory] is an in-memory store, and the reference implementation.
//   - [ManualClock] and [JumpingClock] let a test control time.
//   - [Faulty] injects outages, delays, errors and lost responses.
//   - [Override] replaces individual methods.
//
// The package links no third-party code, and not package testing.
package leasetest
