package proctest

import (
	"os"
	"os/signal"
	"syscall"
)

// DefaultSignals has the processes that this one starts begin with the default actions of
// all signals, also where this one was started with some ignored, as under nohup or in the
// background of a script: a process inherits that. TestMain calls it. This process goes on
// ignoring them.
func DefaultSignals() {
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT} { // Go does not keep others ignored
		if signal.Ignored(s) {
			// What is caught is at its default after an exec. Nobody reads what was caught.
			signal.Notify(make(chan os.Signal, 1), s)
		}
	}
}
