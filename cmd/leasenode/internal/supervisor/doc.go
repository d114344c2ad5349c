// Package supervisor implements process supervision for "leasenode lock". It runs a command while a
// lease is held, and stops it before the lease expires. The proxy command takes the role
// of lock through [Command.Supervise].
//
// Three processes take part. In this package, "lock" always means the first of them, not a mutex:
//
//	lock (holds the lease) -> guard (enforces its deadline) -> command (the user's program)
//
// [Command.Run] re-executes this binary as the guard, which is a child of lock and the parent of
// the command. The guard polls lock over a pipe for the remaining lease time. If lock is stopped or
// slow, the guard uses the last response, counted from when that poll was sent, so it stops the
// command early, never late. If lock dies, the guard kills the command.
//
//	run.go         lock's side: its event loop (the guard's messages are handled in guard_process.go)
//	fence.go       what lock does when the lease is fenced, or the guard fails
//	spawn.go       how lock starts the guard
//	supervisor.go  the guard's side: starts and kills the command (job control is in supervisor_signals.go)
//	signals.go     which signals lock catches, and which end its wait
//	relay.go       which processes get a forwarded signal
//	deadline.go    when to stop and kill
//	protocol.go    messages between lock and the guard
//	reap.go        cleanup if the guard is killed
//
// docs/guides/lock.md lists the guarantees per platform. Windows is not supported.
package supervisor
