package main

import (
	"context"
	"errors"
	"io"
	"sync"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/supervisor"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/address"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
)

// process holds the inputs and outputs of one invocation. main fills it from the operating system, and tests with
// fakes.
type process struct {
	name           string   // as it was typed; suggested commands begin with it
	args           []string // without the name
	env            []string // NAME=value
	stdin          io.Reader
	stdout, stderr io.Writer
	zone           *time.Location // of times in tables
	dial           dialFunc
	// redirect sends the global logs of libraries to a writer. It is nil in tests, which share their process.
	redirect func(io.Writer)
	// signals are those that lock passes on to the program that it runs.
	signals supervisor.Signals
	// exitBy makes the process die from a signal once run has returned. It is nil in tests.
	exitBy func(syscall.Signal)
}

// app holds the global flags and state of one invocation.
type app struct {
	process
	endpoints  []string
	tls        tlsfiles.Files
	tokenFile  string
	hedgeDelay time.Duration
	clusterID  string
	timeout    time.Duration
	// timeoutGiven reports whether --timeout is set. Otherwise slow commands such as dev use their
	// own default.
	timeoutGiven bool
	// failFast makes calls fail at once if they find no cluster.
	failFast bool
	output   *choice
	literal  bool // see checkValue
	// argsAccepted is set when flags and arguments were accepted. An error before that is a usage
	// error.
	argsAccepted bool
	command      string // path of the failed command: "leasenode get"
	// clusterFlags are the flags from the command line that select the cluster and authenticate to it, with their
	// values, and --literal. Suggested commands need them too.
	clusterFlags []string
	// diagnostics queues messages for stderr. It is nil for short commands, which write directly.
	diagnostics *logqueue.Writer
	logsJSON    bool // --log-format is json

	// credentials is set by the first call of connect. All clients share it, since a pipe can be read only once.
	credentials     []client.Option
	credentialsErr  error
	credentialsOnce sync.Once
}

// defaultEndpoints are the default addresses of "leasenode dev".
const defaultEndpoints = "127.0.0.1:7201,127.0.0.1:7202,127.0.0.1:7203"

// run executes a command line and returns the exit code. When ctx ends, it stops cleanly.
func run(ctx context.Context, p process) int {
	a := &app{process: p, output: newChoice("table", "json")}
	defer a.flushDiagnostics()

	var reaper sync.WaitGroup
	defer reaper.Wait()
	reaping, stopReaping := context.WithCancel(context.WithoutCancel(ctx)) // a shutdown can take long
	defer stopReaping()
	reaper.Go(func() { supervisor.ReapStrays(reaping) })

	root := a.rootCommand()
	root.SetArgs(p.args)
	root.SetOut(p.stdout)
	root.SetErr(p.stderr)
	cmd, err := a.checkCommandLine(root)
	if err == nil {
		cmd, err = root.ExecuteContextC(ctx)
	}
	if err != nil {
		if exit, ok := errors.AsType[*exitError](err); ok && exit.err == nil {
			return exit.code // there is no message to print
		}
		a.command = cmd.CommandPath()
		if !a.argsAccepted {
			err = &usageError{userMessage(err)}
			a.findOutput()
		}
		return a.fail(err)
	}
	return exitOK
}

func (a *app) rootCommand() *cobra.Command {
	root := &cobra.Command{
		Use:   "leasenode",
		Short: "One owner per key, without a single point of failure",
		Long: `leasenode is a replicated lease service that gives each key one owner at a time.

A client owns a key until its lease expires or is released. Each grant has an increasing
epoch (fencing token): send it with reads and writes, and have the resource reject lower ones.

Run "leasenode dev" to start a local cluster. Other commands connect to it by default; use
--endpoints to connect to any nodes of another cluster.

Exit codes: 0 success, 1 failure, 2 usage error or invalid argument, 3 key is held,
4 lease lost or fenced, 5 unavailable or outcome unknown.`,
		Example: `  leasenode dev
  leasenode acquire orders/7 --owner worker-1 --ttl 1m
  leasenode get orders/7
  leasenode status -o json`,
		Args:              onlyCommands,
		RunE:              func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
		SilenceErrors:     true,
		SilenceUsage:      true,
		PersistentPreRunE: a.prepare,
	}
	flags := root.PersistentFlags()
	flags.Var(address.NewListFlag(&a.endpoints, address.Items(defaultEndpoints)...), "endpoints",
		"comma-separated node addresses")
	flags.StringVar(&a.tls.Cert, "tls-cert", "", "path to the TLS certificate (PEM)")
	flags.StringVar(&a.tls.Key, "tls-key", "", "path to the TLS private key (PEM)")
	flags.StringVar(&a.tls.CA, "tls-ca", "", "path to the trusted CA bundle (PEM)")
	flags.StringVar(&a.clusterID, "cluster-id", "", "require this cluster, or one restored from it")
	flags.StringVar(&a.tokenFile, "token-file", "", "path to the authentication token")
	flags.DurationVar(&a.timeout, "timeout", defaultTimeout,
		"request timeout, excluding --wait; if set, also wait for a cluster that is down")
	flags.DurationVar(&a.hedgeDelay, "hedge-delay", 0,
		"minimum delay before also trying another node (default: adaptive, from 100ms)")
	flags.VarP(a.output, "output", "o", "output format")
	flags.BoolVar(&a.literal, literalFlag, false,
		"accept values that look damaged, such as a key or a path with quotes or a comment")

	root.SetFlagErrorFunc(flagError)
	root.Version = buildVersion().text()
	root.SetVersionTemplate("{{.Version}}\n")
	a.addCommands(root)
	root.CompletionOptions.SetDefaultShellCompDirective(cobra.ShellCompDirectiveNoFileComp)
	restrictGlobalFlags(root)
	describeFlags(root)
	return root
}

func (a *app) addCommands(root *cobra.Command) {
	addGroup(root, "Lease",
		a.acquireCommand(),
		a.renewCommand(),
		a.releaseCommand(),
		a.forgetCommand(),
		a.lockCommand(),
		a.proxyCommand(),
		a.serviceCommand(),
		a.databaseCommand(),
		a.evictCommand(),
		a.retireCommand(),
	)
	addGroup(root, "Query",
		a.getCommand(),
		a.listCommand(),
		a.sessionsCommand(),
		a.historyCommand(),
		a.waitersCommand(),
		a.watchCommand(),
	)
	addGroup(root, "Cluster",
		a.devCommand(),
		a.serveCommand(),
		a.initCommand(),
		a.memberCommand(),
		a.settingsCommand(),
		a.backupCommand(),
	)
	addGroup(root, "Diagnostic", a.statusCommand(), a.healthCommand(), a.checkCommand(), a.benchCommand())
	root.AddCommand(
		a.certCommand(),
		a.policyCommand(),
		a.versionCommand(),
		a.guardCommand(),
		a.kubernetesCommand(),
		a.devNodeCommand(),
	)
}

// addGroup adds commands under a heading in the help.
func addGroup(root *cobra.Command, name string, commands ...*cobra.Command) {
	root.AddGroup(&cobra.Group{ID: name, Title: name + " Commands:"})
	for _, cmd := range commands {
		cmd.GroupID = name
	}
	root.AddCommand(commands...)
}

// prepare runs after the flags of cmd were parsed, and before the command.
func (a *app) prepare(cmd *cobra.Command, _ []string) error {
	a.clusterFlags = a.typedClusterFlags(cmd)
	if err := rejectEmpty(cmd); err != nil {
		return err
	}
	if err := a.applyEnvironment(cmd); err != nil {
		return err
	}
	if addrs, err := a.endpointAddresses(); err == nil { // only a command that connects reports the error
		a.endpoints = addrs
	}
	a.timeoutGiven = cmd.Flags().Changed("timeout")
	a.failFast = !waitsForCluster(cmd)
	if a.hedgeDelay < 0 {
		return usagef("--hedge-delay must not be negative, got %v", a.hedgeDelay)
	}
	if a.timeout <= 0 {
		return usagef("--timeout must be positive, got %v", a.timeout)
	}
	return nil
}

// action returns a RunE that calls f with the context and the arguments of the command.
func (a *app) action(f func(ctx context.Context, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		a.argsAccepted = true
		return f(cmd.Context(), args)
	}
}

// findOutput sets a.output after the command line has failed to parse, so that the error is printed in the
// requested format. Cobra stops at the first mistake, which may come before -o. So findOutput parses the arguments
// again, ignoring all other flags, and falls back to the environment.
func (a *app) findOutput() {
	outputOnly := &cobra.Command{}
	outputOnly.Flags().VarP(a.output, "output", "o", "")
	outputOnly.FParseErrWhitelist.UnknownFlags = true
	if err := outputOnly.ParseFlags(a.args); err != nil {
		return // -o is invalid too, so keep the current format
	}
	if outputOnly.Flags().Changed("output") {
		return
	}
	if value, ok := lookupEnv(a.env, envName("output")); ok {
		_ = a.output.Set(value)
	}
}
