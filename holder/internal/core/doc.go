// Package core decides everything that a holder's safety depends on: the deadline of each lease, whether the session
// extends the lease, when the lease is fenced, and what to send next.
//
// Like etcd-io/raft, it is a pure state machine, with no locks, goroutines, I/O or clock. Package holder drives it, and
// is called the "shell" here. The "store" is the cluster that grants the leases, and the "user" is the application.
//
// # Leases
//
// The "end" of a lease is the earliest time at which the store can let it expire. Its deadline is a margin before that.
// For example, with a TTL of 10 s and a margin of 2 s, a renewal that was sent at 100 s gives an end of 110 s and a
// deadline of 108 s. The lease is fenced at its deadline, and resumes if a late renewal still succeeds.
//
// A lease is either standalone, with renewals of its own, or attached to the holder's session. Attached leases share
// the session's deadline.
//
// # Events
//
// An event is a grant, a response, or a call by the user, such as a release. For each event, the shell:
//
//  1. Passes the time to [Core.Advance], which fences the leases that are past their deadline. This comes first, so
//     that a late renewal cannot hide a missed deadline.
//  2. Reports the event to the core.
//  3. Shows the user's goroutines the [Update] of each lease that has changed, and only then the new
//     [Core.SessionDeadline]. Otherwise a lease that has just left the session could get the session's new deadline.
//
// # Requests
//
// At the time that [Core.Next] returns, the shell calls [Core.TakeRequests], and sends those requests to the store. It
// passes each request back to the core together with its response. Responses may arrive in any order, but each request
// must get exactly one, if only an error.
//
//	to do this             this method returns  this request     and this method takes it back
//	open a session         TakeRequests         Opening          Opened
//	renew the session      TakeRequests         SessionRenewal   SessionRenewed
//	renew several leases   TakeRequests         []Renewal        BatchRenewed
//	renew one lease now    Renew                Renewal          Renewed
//
// # Layout
//
// lease*.go correspond to the model docs/spec/holder.pml, and session*.go to the holder in session.pml. Comments name
// the rules of those models in parentheses. lease_calls.go has the user's calls. schedule*.go decide when to send
// requests, which affects only availability.
package core
