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
// Start reading at run in root.go. Each command has its own file, reaches the cluster through
// connect.go, and prints through output.go and errors.go. Larger commands are implemented in
// separate packages:
//
//	serve  node
//	check  admin/inspect
//	dev    cmd/leasenode/internal/devcluster
//	lock   cmd/leasenode/internal/supervisor
//	proxy  proxy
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
	signals, stopRecording := supervisor.NewSignals()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// The first signal stops the command cleanly. It also restores the default action, so that
	// the second ends the process immediately.
	context.AfterFunc(ctx, stop)
	context.AfterFunc(ctx, stopRecording)
	var fatal syscall.Signal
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
		exitBy:   func(sig syscall.Signal) { fatal = sig },
	})
	if fatal != 0 {
		supervisor.Raise(fatal)
	}
	os.Exit(code)
}
