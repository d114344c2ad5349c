package main

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
)

// process is what a run of the program gets from its environment.
type process struct {
	name           string   // as it was typed; suggested commands begin with it
	args           []string // without the name
	env            []string // NAME=value
	stdin          io.Reader
	stdout, stderr io.Writer
	zone           *time.Location // of times in tables
	dial           dialFunc
	// redirect applies the process-wide part of [app.queueDiagnostics]. It is nil if the run does not
	// own the process.
	redirect func(io.Writer)
}

// app is one run of the program, with the global flags.
type app struct {
	process
	endpoints  []string
	tls        tlsfiles.Files
	tokenFile  string
	hedgeDelay time.Duration
	clusterID  string
	timeout    time.Duration
	// timeoutGiven says that --timeout was given. Otherwise slow commands, such as dev, have a
	// default of their own.
	timeoutGiven bool
	output       *choice
	// running is set when flags and arguments were accepted. An error before that is a usage
	// error.
	running bool
	command string // path of the failed command: "leasenode get"
	// endpointsTyped says that --endpoints was on the command line, and not in the environment.
	// Suggested commands then need it too.
	endpointsTyped bool
	// diagnostics queues messages for stderr. It is nil for short commands, which write directly.
	diagnostics *logqueue.Writer
}

// defaultEndpoints are those of "leasenode dev" without flags.
const defaultEndpoints = "127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203"

// run executes a command line and returns the exit code. When ctx ends, it stops cleanly.
func run(ctx context.Context, p process) int {
	a := &app{process: p, output: newChoice("table", "json")}
	defer a.flushDiagnostics()
	root := a.rootCommand()
	root.SetArgs(p.args)
	root.SetOut(p.stdout)
	root.SetErr(p.stderr)
	cmd, err := root.ExecuteContextC(ctx)
	if err != nil {
		if exit, ok := errors.AsType[*exitError](err); ok && exit.err == nil {
			return exit.code
		}
		a.command = cmd.CommandPath()
		if !a.running {
			err = &usageError{userMessage(err)}
			a.findOutput()
		}
		return a.fail(err)
	}
	return exitDone
}

func (a *app) rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "leasenode",
		Short: "One owner per key, without a single point of failure",
		Long: `leasenode gives a fleet of replicas one owner per key.

A client that acquires a key owns it until its lease expires or is released; then
another client can acquire it. Every grant of a key has an epoch (a fencing token),
higher than that of the previous grant and never repeated: send it with each
write, and make the resource refuse a lower one.

A cluster of three or five nodes keeps the leases, and tolerates the loss of a
minority of them. "leasenode dev" starts a cluster on this machine; the other commands
use it unless --endpoints names another one. Any node of a cluster accepts requests.

Exit codes: 0 done, 1 failed, 2 usage or an argument outside a limit, 3 held by
someone, 4 lost or fenced, 5 unavailable or outcome unknown.`,
		Example: `  leasenode dev
  leasenode acquire orders/7 --owner worker-1 --ttl 1m
  leasenode get orders/7
  leasenode status -o json`,
		SilenceErrors:     true,
		SilenceUsage:      true,
		PersistentPreRunE: a.prepare,
	}
	flags := root.PersistentFlags()
	flags.StringSliceVar(&a.endpoints, "endpoints", strings.Split(defaultEndpoints, ","), "client addresses of some or all nodes, comma-separated")
	flags.StringVar(&a.tls.Cert, "tls-cert", "", "certificate to show to the other side, PEM; with --tls-key and --tls-ca")
	flags.StringVar(&a.tls.Key, "tls-key", "", "key of --tls-cert, PEM")
	flags.StringVar(&a.tls.CA, "tls-ca", "", "certificates of the CAs that sign those of the other side, PEM")
	flags.StringVar(&a.clusterID, "cluster-id", "", "use only the cluster with this ID, or one restored from it")
	flags.StringVar(&a.tokenFile, "token-file", "", "file with a token that says who the client is, in place of --tls-cert")
	flags.DurationVar(&a.timeout, "timeout", defaultTimeout, "maximum time to wait for an answer, not counting --wait")
	flags.DurationVar(&a.hedgeDelay, "hedge-delay", 0, "minimum time to wait for a response before also asking another node (default: adaptive, from 100ms)")
	flags.VarP(a.output, "output", "o", "how to print results: table or json")
	root.SetFlagErrorFunc(flagError)
	root.Version = buildVersion().text()
	root.SetVersionTemplate("{{.Version}}\n")
	root.AddCommand(
		a.devCommand(), a.serveCommand(), a.initCommand(),
		a.acquireCommand(), a.renewCommand(), a.releaseCommand(), a.forgetCommand(),
		a.getCommand(), a.listCommand(), a.historyCommand(), a.waitersCommand(), a.watchCommand(), a.auditCommand(),
		a.lockCommand(), a.guardCommand(), a.tenantCommand(), a.devNodeCommand(),
		a.evictCommand(), a.retireCommand(), a.backupCommand(),
		a.statusCommand(), a.memberCommand(), a.settingsCommand(), a.healthCommand(), a.checkCommand(), a.conformanceCommand(), a.certCommand(), a.policyCommand(), a.benchCommand(), a.versionCommand(),
	)
	root.CompletionOptions.SetDefaultShellCompDirective(cobra.ShellCompDirectiveNoFileComp)
	describeFlags(root)
	return root
}

// prepare runs after the flags of cmd were parsed, and before the command.
func (a *app) prepare(cmd *cobra.Command, _ []string) error {
	a.endpointsTyped = cmd.Flags().Changed("endpoints")
	if err := rejectEmpty(cmd); err != nil {
		return err
	}
	if err := applyEnvironment(cmd, a.env); err != nil {
		return err
	}
	a.timeoutGiven = cmd.Flags().Changed("timeout")
	if a.hedgeDelay < 0 {
		return usagef("--hedge-delay is %v: it must not be negative", a.hedgeDelay)
	}
	if a.timeout <= 0 {
		return usagef("--timeout is %v: it must be longer than 0", a.timeout)
	}
	return nil
}

// action returns a RunE that calls f with the context and the arguments of the command.
func (a *app) action(f func(ctx context.Context, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		a.running = true
		return f(cmd.Context(), args)
	}
}

// findOutput finds the output format on a command line with an error, where -o may follow the
// error and was not parsed.
func (a *app) findOutput() {
	probe := &cobra.Command{}
	probe.Flags().VarP(a.output, "output", "o", "")
	probe.FParseErrWhitelist.UnknownFlags = true
	// If this flag has an error too, the format found so far stays.
	if err := probe.ParseFlags(a.args); err != nil || probe.Flags().Changed("output") {
		return
	}
	if value, ok := lookup(a.env, envName("output")); ok {
		_ = a.output.Set(value)
	}
}
