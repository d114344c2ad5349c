// Command leasenode is the leasenode server, development cluster and command-line client.
//
//	leasenode dev
//	leasenode acquire orders/7 --owner worker-1
//	leasenode renew orders/7 --owner worker-1 --epoch 1
//	leasenode status
//
// Global and server flags can also be set with environment variables, such as LEASENODE_DATA_DIR
// for --data-dir. The command line takes precedence.
//
// Scripts can rely on exit codes and on the output of -o json, including errors. Messages and
// tables may change. See docs/reference/cli.md.
//
// Start reading at run() in root.go. Each command has its own file, reaches the cluster through connect.go, and prints
// through output.go and errors.go. Larger commands are implemented in separate packages:
//
//	serve  node
//	check  admin/inspect
//	dev    cmd/leasenode/internal/devcluster
//	lock   cmd/leasenode/internal/supervisor
//	proxy  proxy
//
// # How a command is written
//
// Commands are cobra commands, built by methods of app, which holds the global flags. They share these helpers:
//
//	a.action       Turns a function into the command's RunE.
//	a.withCluster  Calls a function with a client of --endpoints, and closes the client afterward.
//	a.withTimeout  Returns a context that expires after --timeout.
//	a.show         Prints the result: a value of a ...JSON type with -o json, and otherwise text.
//	a.notice       Prints a line of progress or advice to standard error.
//	quote.Cell     Quotes a key or an owner for display, if it has spaces or invisible characters.
//
// A command returns its error instead of printing it. lease.CodeOf gives the error's code, which decides the
// exit code. HELD means that somebody has the key, and LOST that the lease in the request has ended. UNAVAILABLE
// guarantees that nothing was changed. OUTCOME_UNKNOWN means that a change was sent, and may have been applied.
// These wrappers adjust an error:
//
//	usagef            The command line is invalid.
//	readError         A read has failed, so the message need not say whether anything was changed.
//	rejectionError    Replaces the message, and keeps the code.
//	exitError         Sets the exit code, and prints nothing unless it wraps an error.
//	asUnknownOutcome  Turns the timeout or cancellation of a change into OUTCOME_UNKNOWN.
//	asPartial         Turns UNAVAILABLE into OUTCOME_UNKNOWN, because an earlier step has changed something.
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/supervisor"
)

func main() {
	// "lock" passes signals on to the program that it runs. Record signals from the start, so that it does not miss
	// one that arrives while the command line is being parsed.
	signals, stopRecording := supervisor.NewSignals()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// The first signal stops the command cleanly. It also restores the default action, so that
	// the second ends the process immediately.
	context.AfterFunc(ctx, stop)
	context.AfterFunc(ctx, stopRecording)
	// If a signal has killed such a program, this process dies from the same signal, for its caller to see.
	var exitSignal syscall.Signal
	code := run(ctx, process{
		name:     os.Args[0],
		args:     os.Args[1:],
		env:      os.Environ(),
		stdin:    os.Stdin,
		stdout:   os.Stdout,
		stderr:   os.Stderr,
		zone:     time.Local,
		dial:     dialCluster,
		redirect: redirectProcess,
		signals:  signals,
		exitBy:   func(sig syscall.Signal) { exitSignal = sig },
	})
	if exitSignal != 0 {
		supervisor.Raise(exitSignal)
	}
	os.Exit(code)
}
