// Package check verifies a [history.Run], the recording of a test under faults. Each checker tests one
// guarantee. It is a function that reads the indexed run, called the subject, and adds violations to a
// checkResult. It also counts what it has examined, because a check without evidence does not pass. Start
// reading at [Run].
//
// The checkers overlap deliberately. Linearizability covers most of what clients observe, but reports only that
// no valid order exists; the other checkers name the cause. A checker that lacks data or times out reports
// [Unknown], which is not a pass.
//
// # What a run contains
//
//   - Operations are the clients' requests, each with its response. One is indeterminate if it may have had an
//     effect that no response acknowledged. A change by an unrecorded client appears as a violation.
//   - Holders do not record their requests. They report local views, the intervals in which they considered a
//     lease valid, and writes to a resource that rejects outdated epochs ("tokens").
//   - A key is fully recorded if the run has all its operations. For the keys of holders, it has only admin
//     operations.
//   - Watchers list all keys, and then receive an event for each change. A segment is one listing and the
//     events after it. A grant is fully observed if one watcher received all its events.
//   - The final records and the stored history, the cluster's own list of recent changes, are read at the end.
//
// There are two clocks. A [time.Duration] such as Call, Return or When is on the harness clock, which is the
// real time since the run began. A lease.Instant such as Now, LeaseUntil or an event's At is on the cluster
// clock.
//
// # Lease terms
//
//   - A key's record has its latest owner, epoch and expiry. Epoch 0 means that there is no record. A record is
//     fresh if it comes from any response but that to a stale read.
//   - A grant is a successful acquire, which begins an epoch.
//   - An owner can "forget", which declares the key's data erased. That raises the record's floor,
//     ForgottenAtEpoch, to the current epoch.
//   - The admin operations are evict and retire. A graceful eviction forbids renewals, and an immediate one
//     ends the lease. A retirement deletes the record of a free key.
package check
