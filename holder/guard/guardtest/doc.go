// Package guardtest provides test doubles and a conformance suite for fencing guards.
//
// To test an application, use [Memory] as its guard or [Bucket] as its object store.
//
// To test a guard, pass a [Subject] to [Run]. [ForGuard] creates one for a [guard.Guard], and
// [ForBucket] for an [objectguard.Bucket]. For anything else that checks tokens, implement
// [Resource].
//
// The suite verifies that tokens survive a process restart, but not that they survive a power
// failure. It does not import package testing, so a program can also check a live resource.
package guardtest
