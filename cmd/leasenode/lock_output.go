package main

import (
	"os"

	"github.com/mattn/go-isatty"
)

// print writes a line to standard error, prefixed to distinguish it from the command's output.
func (r *lockCall) print(format string, args ...any) {
	r.printed.Store(true)
	r.app.notice("leasenode: "+format, args...)
}

// printProgress is like print, but respects --quiet.
func (r *lockCall) printProgress(format string, args ...any) {
	if !r.quiet {
		r.print(format, args...)
	}
}

// printRoutine prints a message that every run has, such as "acquired". Cron mails any output to the user, so an
// uneventful run should be silent there. The message is therefore printed only on a terminal, or if a wait or a problem
// has already been reported.
func (r *lockCall) printRoutine(format string, args ...any) {
	if r.printed.Load() || r.app.onTerminal() {
		r.printProgress(format, args...)
	}
}

// onTerminal reports whether standard error is a terminal.
func (a *app) onTerminal() bool {
	file, ok := a.stderr.(*os.File)
	return ok && isatty.IsTerminal(file.Fd())
}
