// Package lockrun runs a command while a lease is held, and stops it before the lease ends:
// it is the part of "leasenode lock" that has to do with processes.
//
// [Command.Run] starts this program a second time, as the guard, which starts the command.
// The guard is a child of lock and the parent of the command. It asks lock over a pipe how
// long the lease is held. If lock does not answer, because it is stopped, killed or slow,
// the guard relies on the last answer, counted from its question. So the command is stopped
// early, never late.
//
//	run.go        lock's side: starts the guard, answers it, reports to the user
//	supervisor.go the guard's side: starts, signals and kills the command
//	deadline.go   when to stop and when to kill, without doing it
//	protocol.go   the messages between the two
//	reap.go       what lock does if the guard is killed
//
// docs/guides/lock.md says what each system can promise. Windows has no process groups, so nothing
// runs there.
package lockrun
