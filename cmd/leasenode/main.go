// Command leasenode is the program of leasenode: the server, a cluster of servers on one
// machine, and the client commands.
//
//	leasenode dev                                    three nodes on this machine
//	leasenode acquire orders/7 --owner worker-1      become the owner of a key
//	leasenode renew orders/7 --owner worker-1 --epoch 1
//	leasenode status                                 who leads, who is healthy
//
// The global flags, and those of servers, can come from environment variables: --data-dir from
// LEASENODE_DATA_DIR. A flag on the command line takes precedence.
//
// Scripts can rely on the exit code (0 done, 1 failed, 2 usage or an argument
// outside a limit, 3 held by someone, 4 lost or fenced, 5 unavailable or outcome
// unknown) and on the JSON of -o json, errors included. Messages and tables are for people
// and may change.
//
// Start reading at run, in root.go. Each command has a file with its flags and output. All
// reach the cluster through the interface in connect.go, which tests replace, and print
// through output.go and errors.go. What is more than a command is in a package of its own:
//
//	internal/app/node        a node, for serve
//	cmd/leasenode/internal/devcluster  the nodes of dev
//	cmd/leasenode/internal/lockrun     the process that lock runs
//	internal/app/inspect     the checks of check
package main

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/lockrun"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	// The first signal stops the command cleanly. It also restores the default action, so that
	// the second ends the process immediately.
	context.AfterFunc(ctx, stop)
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
	})
	if ctx.Err() != nil && code == lockrun.SignalCode(os.Interrupt) {
		lockrun.RaiseInterrupt()
	}
	os.Exit(code)
}
