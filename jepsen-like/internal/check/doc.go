// Package check verifies a [history.Run]. Each checker tests one guarantee, and reports the key,
// time and operations of every violation. Start reading at [Run].
//
// The checkers overlap deliberately. Linearizability covers most of what clients observe, but
// reports only that no valid order exists; the other checkers name the cause. A checker that lacks
// data or times out reports [Unknown], which is not a pass.
//
// The history must be complete: a change by an unrecorded client appears as a violation.
package check
