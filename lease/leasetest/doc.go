// Package leasetest provides test doubles and a conformance suite for [lease.Store].
//
// To test an application:
//
//   - [Memory] is an in-memory store, and the reference implementation.
//   - [ManualClock] and [JumpingClock] let a test control time.
//   - [Faulty] injects outages, delays, errors and lost responses.
//   - [Override] replaces individual methods, and [BrokenStores] each violate one guarantee.
//
// To test a store, describe it with a [Subject] and call [Run] and [RunWatch]. The suite does not
// test durability, consensus or performance.
//
// The package imports only package lease and the standard library, and not package testing. Checks
// create their own keys and do not remove them.
package leasetest
