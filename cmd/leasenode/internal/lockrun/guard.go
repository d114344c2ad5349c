package lockrun

import "time"

// Guard is the process that [Command.Run] starts, with this program's "guard" command.
type Guard struct {
	// In and Out are the file descriptors of its pipes from and to lock.
	In, Out uintptr
	// Grace is how long the command has to exit after the deadline.
	Grace time.Duration
	// Args are the command and its arguments, Env is its environment.
	Args, Env []string
}
