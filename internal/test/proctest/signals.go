package proctest

import (
	"os"
	"os/signal"
	"syscall"
)

// DefaultSignals prevents child processes from inheriting ignored signals, as they would under
// nohup or in a background job. This process continues to ignore them. Call it from TestMain.
func DefaultSignals() {
	for _, s := range []os.Signal{syscall.SIGHUP, syscall.SIGINT} { // Go preserves the ignored state only for these
		if signal.Ignored(s) {
			// exec resets handled signals to their default action. The channel is never read.
			signal.Notify(make(chan os.Signal, 1), s)
		}
	}
}
