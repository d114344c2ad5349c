// Command jepsen-like injects faults into a leasenode cluster and checks its guarantees. It runs
// real processes on the local machine, with a proxy on every link, and needs root only to cut the power.
// A seed determines the faults and the workload. It is installed as leasenode-chaos.
//
//	go run ./jepsen-like --nodes 3 --time 60s --faults all --seed 7 --out DIR
//
// The exit code is 0 if all checks passed, 1 for a violation, 2 for a usage error, and 3 for a
// harness error or an inconclusive check. See docs/guides/chaos-testing.md.
//
// The command connects the packages under internal: cluster runs the nodes, nemesis injects faults,
// workload runs clients and holders, history records the run, check verifies it, and report renders
// it. Start reading at chaos in run.go.
//
// This program is called the harness. Its clients send random operations to the cluster. Besides them, a run
// has one of these:
//
//   - Built-in holders: processes that contend for leases, write to a file that rejects outdated epochs (the
//     fenced resource), and report both on standard output.
//   - A workload: the user's own program, from --workload-command, which reports at least the epoch of each write.
//   - A service: the user's HTTP server, from the command after "--", which is judged by its responses.
//
// The last two are applications. They also get owner faults, which disable the current owner of a key so that
// another instance must take over.
//
// Hidden subcommands run the harness's child processes. hold is a built-in holder. serve is a chaosnode: a
// node into which clock faults, disk faults and bugs can be injected.
package main

import (
	"context"
	"log/slog"
	"os"
	"os/signal"
	"syscall"
)

// Exit codes.
const (
	exitPass  = 0
	exitFail  = 1
	exitUsage = 2
	exitError = 3
)

func main() {
	slog.SetDefault(slog.New(slog.DiscardHandler)) // clients would warn of every injected fault
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	env := environment{
		program: invocation(os.Args[0]),
		args:    os.Args[1:],
		stdin:   os.Stdin,
		stdout:  os.Stdout,
		stderr:  os.Stderr,
	}
	if len(env.args) > 0 && env.args[0] == "serve" {
		env.args = env.args[1:]
		os.Exit(runChaosnode(ctx, env))
	}
	// Ctrl-C also ends a reader of the output, such as tee. Writes must then fail, and not kill the harness before
	// it has cleaned up. Ignoring the signal would do that too, but child processes would inherit it.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	// The first signal stops the run gracefully. A second one kills the process, and its children then exit.
	context.AfterFunc(ctx, stop)
	os.Exit(run(ctx, env))
}
