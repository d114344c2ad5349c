// Package guardtest is the conformance suite for sqlguard and httpguard. Implement [Resource], and
// pass a [Subject] to [Run].
//
// The suite verifies that tokens survive a process restart, but not that they survive a power
// failure.
package guardtest
