package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// environment holds the command's arguments and standard streams.
type environment struct {
	program        string   // shell command that starts the harness
	args           []string // without the name
	stdin          io.Reader
	stdout, stderr io.Writer
}

// usageError causes exit code 2.
type usageError struct{ text string }

func (e *usageError) Error() string { return e.text }

func usagef(format string, args ...any) error { return &usageError{fmt.Sprintf(format, args...)} }

// errFailed means that a check failed. The violations have already been printed.
var errFailed = errors.New("a guarantee was violated")

// errUnknown means that the run is inconclusive or incomplete, which has been printed too.
var errUnknown = errors.New("a check was inconclusive")

// run executes one command line and returns the exit code.
func run(ctx context.Context, env environment) int {
	running := false
	root := rootCommand(env, &running)
	root.SetArgs(env.args)
	root.SetOut(env.stdout)
	root.SetErr(env.stderr)
	err := root.ExecuteContext(ctx)
	usage, isUsage := errors.AsType[*usageError](err)
	switch {
	case err == nil:
		return exitPass
	case errors.Is(err, errFailed):
		return exitFail
	case errors.Is(err, errUnknown):
		return exitError
	case isUsage || !running: // an error before the command runs is cobra's, about the arguments
		if isUsage {
			err = usage
		}
		fmt.Fprintf(env.stderr, "leasenode-chaos: %v\nTry --help.\n", err)
		return exitUsage
	default:
		fmt.Fprintf(env.stderr, "leasenode-chaos: %v\n", err)
		return exitError
	}
}

// rootCommand returns the harness's command. It sets *running once the command line has been
// parsed, so that the caller can tell cobra's usage errors from the errors of a run.
func rootCommand(env environment, running *bool) *cobra.Command {
	s := settings{}
	cmd := &cobra.Command{
		Use:   "leasenode-chaos [flags] [-- COMMAND ARG...]",
		Short: "Inject faults into a leasenode cluster and check its guarantees",
		Long: `Start a local cluster of leasenode processes, run clients and holders against it, inject
faults, and check the recorded history. Root is not required.

COMMAND starts a replica of your service. The harness runs three, appends and reads values
through all of them, and checks that none is lost, duplicated or stale. Its arguments can
contain {endpoints}, {listen}, {port}, {advertise}, {dir} and {name}.

--workload-command starts a leader that serves no requests. It prints "wrote EPOCH" for
each action, and the harness checks that it stops when it loses its lease.

The output directory contains the history, the node logs and report.html.
The same seed produces the same schedule of faults and operations.

--faults takes a comma-separated list of these groups and faults:
` + faultHelp() + `
A run with faults ends by killing a follower, and keeping it down until it must install a
snapshot. With your own program, only a run with --old-binary does.

Faults marked * require chaosnode, a built-in node with an injectable clock and disk.
The harness uses chaosnode if you name such a fault, or the group clock, disk or slow, or
pass --node chaosnode. Otherwise it runs leasenode, and omits these faults from "all" and
"process".

Owner faults apply to COMMAND or --workload-command. Each runs at least once, and they
repeat until --time is over. Any other faults take its first half. With such a program,
the group partition includes partition-owner.

Exit codes: 0 all checks passed, 1 violation, 2 usage error, 3 harness error or
inconclusive check.`,
		Example: `  leasenode-chaos --append 'POST /t/{key}' --read 'GET /t/{key}' -- leasenode proxy --service tenants --key '/t/{key}' -- ./app {dir}
  leasenode-chaos --time 60s --seed 7
  leasenode-chaos --nodes 5 --faults partition,kill-leader --out /tmp/run
  leasenode-chaos --node chaosnode                    # include clock and disk faults
  leasenode-chaos --check /tmp/run                    # check a saved run
  leasenode-chaos --workload-command 'leasenode lock job -- ./job.sh'  # test your own leader`,
		Args:          cobra.ArbitraryArgs,
		SilenceErrors: true,
		SilenceUsage:  true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 && cmd.ArgsLenAtDash() != 0 {
				return usagef(`unknown command %q: put "--" before that of a replica`, args[0])
			}
			s.command = append(s.command, args...)
			*running = true
			return s.do(cmd.Context(), env, cmd.Flags())
		},
	}
	s.define(cmd.Flags())
	cmd.Flags().SetInterspersed(false) // if "--" is missing, the options of the command, such as -h, are not ours
	cmd.AddCommand(holdCommand(env, running))
	cmd.CompletionOptions.DisableDefaultCmd = true
	return cmd
}

// invocation returns the shell command that starts the program at path again.
func invocation(path string) string {
	// Under "go run", the executable is in a temporary directory named "exe", or in a directory of the build
	// cache whose name ends in "-d". Neither path is of use later.
	dir := filepath.Base(filepath.Dir(path))
	name := strings.TrimSuffix(filepath.Base(path), ".exe")
	if name == "jepsen-like" && (dir == "exe" || strings.HasSuffix(dir, "-d")) {
		return "go run ./jepsen-like"
	}
	return quoted(path)
}

// rerunCommand returns the command line that repeats a run.
func rerunCommand(program string, c runConfig, flags *pflag.FlagSet) string {
	words := []string{program}
	flags.Visit(func(f *pflag.Flag) {
		// The next run needs a new directory. The seed and the headers are added below.
		if f.Name == "out" || f.Name == "seed" || f.Name == "header" {
			return
		}
		value := f.Value.String()
		if slice, ok := f.Value.(pflag.SliceValue); ok {
			value = strings.Join(slice.GetSlice(), ",")
		}
		words = append(words, "--"+f.Name, quoted(value))
	})
	for _, header := range c.api.Headers {
		words = append(words, "--header", quoted(header))
	}

	words = append(words, "--seed", strconv.FormatUint(c.seed, 10))
	if c.command != nil {
		words = append(words, "--")
	}
	for _, arg := range c.command {
		words = append(words, quoted(arg))
	}
	return strings.Join(words, " ")
}

// quoted quotes word for a POSIX shell.
func quoted(word string) string {
	if word != "" && !strings.ContainsAny(word, " \t\n'\"\\$`*?;&|<>()[]{}!#~") {
		return word
	}
	return "'" + strings.ReplaceAll(word, "'", `'\''`) + "'"
}

// do starts a run or checks a saved one, depending on the flags.
func (s *settings) do(ctx context.Context, env environment, flags *pflag.FlagSet) error {
	if name := emptyFlag(flags); name != "" {
		return usagef("--%s is empty (unset variable?): provide a value or omit it", name)
	}
	if s.checkDir != "" {
		return checkDir(env.stdout, s.checkDir)
	}
	c, err := s.resolve(flags)
	if err != nil {
		return err
	}
	c.rerun = rerunCommand(env.program, c, flags)
	if err := createRunDir(c.out); err != nil {
		return err
	}
	return chaos(ctx, env, c)
}

// emptyFlag returns a flag that was set to "", if any. The run would test something else, and could pass.
func emptyFlag(flags *pflag.FlagSet) (name string) {
	flags.Visit(func(f *pflag.Flag) {
		if f.Value.String() == "" {
			name = f.Name
		}
	})
	return name
}

// The defaults of --keys and --pause for a service. Each of its 3 replicas gets a request for each key after
// each pause, which makes a little over 120 requests per second.
const (
	defaultServiceKeys  = 16
	defaultServicePause = 400 * time.Millisecond
)

const (
	defaultTime = time.Minute
	// With a TTL of 10 s, a service needs about 75 s for one of each owner fault.
	defaultServiceTime = 85 * time.Second
)
