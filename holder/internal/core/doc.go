// Package core decides everything that a holder's safety depends on: the deadline of each lease,
// whether the session extends it, when it is fenced, and what to send next. It has no locks,
// goroutines or I/O, and reads no clock. Package holder is the "shell" that runs it. The "store" is the
// cluster that grants the leases, and the "user" is the application that calls package holder.
//
// For each event, the shell:
//
//  1. passes a reading of its clock to [Core.Advance], which fences the leases that are past their
//     deadline. A lease whose renewal arrives late is thus always fenced before it resumes;
//  2. reports the event: a grant, a response, or a call by the user;
//  3. publishes [Core.SessionDeadline] to the user's goroutines. This comes after the [Update] of each
//     lease, so that a lease that has just left the session never gets the session's new deadline.
//
// [Core.Next] says when to wake the core. The shell then also sends the requests from [Core.TakeRequests].
// Responses may arrive in any order, but each request must get exactly one, if only an error.
//
// A request is a value that one method returns and another takes back with the outcome:
//
//	request            started by     finished by
//	Opening            TakeRequests   Opened
//	SessionRenewal     TakeRequests   SessionRenewed
//	[]Renewal          TakeRequests   BatchRenewed
//	Renewal            Renew          Renewed
//
// lease_calls.go describes the calls that the user makes on a lease, such as a release.
//
// The end of a lease is the earliest time at which the store can let it expire. Its deadline is a margin
// before that. A lease is either standalone, with renewals of its own, or attached to the holder's
// session, whose renewals extend all attached leases together.
//
// lease*.go correspond to docs/spec/holder.pml, and session*.go to the holder in session.pml. Comments
// name the rules of those models in parentheses. schedule*.go affect only availability. The design
// follows etcd-io/raft.
package core
