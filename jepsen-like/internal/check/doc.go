// Package check verifies a [history.Run]. Each checker tests one guarantee, and reports the key,
// time and operations of every violation. Start reading at [Run].
//
// The checkers overlap deliberately. Linearizability covers most of what clients observe, but
// reports only that no valid order exists; the other checkers name the cause. A checker that lacks
// data or times out reports [Unknown], which is not a pass.
//
// The history must be complete: a change by an unrecorded client appears as a violation.
//
// The checkers share these terms:
//
//   - An operation is indeterminate if it may have had an effect that no response acknowledged.
//   - A key is fully recorded if the history has all its operations. For the keys of holders, it has
//     only admin operations.
//   - A local view is an interval during which a holder considered its lease valid.
//   - A segment is one watcher's listing of all keys, and the events that it received after it.
//   - A grant is fully observed if one watcher received all its events.
package check
