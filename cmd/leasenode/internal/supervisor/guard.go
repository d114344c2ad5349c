package supervisor

import "time"

// Guard is the supervisor process that [Command.Run] starts as "leasenode guard".
type Guard struct {
	// In and Out are the file descriptors of its pipes from and to lock.
	In, Out uintptr
	// Grace is how long the command has to exit after the deadline.
	Grace time.Duration
	// Args are the command and its arguments, Env is its environment.
	Args, Env []string
}
