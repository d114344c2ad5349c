package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

func TestUsage(t *testing.T) {
	full := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(full, "file"), nil, 0o600))
	emptyFile := filepath.Join(full, "file")
	// These words in a command line stand for a file, a directory with a file, and an empty directory.
	paths := map[string]string{"FILE": emptyFile, "FULL": full, "EMPTY": t.TempDir()}
	for line, wantOutput := range map[string]string{
		"--nodes 2":                             "--nodes is 2: it must be odd",
		"--nodes 11":                            "--nodes is 11: it must be 1 to 9",
		"--nodes 011":                           "--nodes is 11: it must be 1 to 9",
		"--time 10ms":                           "--time is 10ms",
		"--time soon":                           "invalid argument",
		"--faults fire":                         `unknown fault "fire"`,
		"--faults none,kill":                    "none cannot be combined",
		"./app -h db":                           `put "--" before`,
		"--faults ,":                            "--faults is empty",
		"--workload-command=":                   "--workload-command is empty",
		"--old-binary=":                         "--old-binary is empty",
		"--intensity 0":                         "--intensity is 0",
		"--clients -1":                          "--clients is -1",
		"--keys 0":                              "--keys is 0",
		"--pause 0s":                            "--pause is 0s",
		"--recovery 0s":                         "--recovery is 0s",
		"--node other":                          `--node is "other"`,
		"--broken everything":                   `--broken is "everything": it must be one of stale-reads`,
		"--broken stale-reads --node leasenode": "--broken requires --node chaosnode",
		"--faults clock --node leasenode":       "require chaosnode",
		"--faults kill-snapshot --node leasenode":  "[kill-snapshot] require chaosnode",
		"--faults kill-owner":                      "require a service",
		"--workload-command true --holders 1":      "at least two --holders",
		"--faults store-slow":                      "requires a --store",
		"--store s3://bucket":                      `--store is "s3://bucket"`,
		"--store dir":                              "missing the command",
		"--out FULL":                               "is not empty",
		"--check EMPTY":                            "is not a run directory",
		"run":                                      `unknown command "run"`,
		"--colour red":                             "unknown flag: --colour",
		"--old-binary old --nodes 1":               "--old-binary requires at least three --nodes",
		"--old-binary /no/such/binary --time 1s":   "--old-binary: stat",
		"--leasenode /no/such/binary --time 1s":    "--leasenode: stat",
		"--chaosnode /no/such --broken fast-clock": "--chaosnode: stat",
	} {
		args := strings.Fields(line)
		if last := len(args) - 1; paths[args[last]] != "" { // the path may contain spaces
			args[last] = paths[args[last]]
		}
		if !strings.Contains(line, "--out") && !strings.Contains(line, "--check") {
			args = append(args, "--out", filepath.Join(t.TempDir(), "run"))
		}
		r := command(t.Context(), args...)
		if r.code != exitUsage || !strings.Contains(r.stderr, wantOutput) || r.stdout != "" {
			t.Errorf("%s: exit code %d, standard output %q, standard error %q; want %q",
				line, r.code, r.stdout, r.stderr, wantOutput)
		}
	}
}

func TestRerunCommand(t *testing.T) {
	for line, want := range map[string]string{
		"--nodes 5 --seed 3 --out /tmp/x":  "leasenode-chaos --nodes 5 --seed 3",
		"--faults kill,pause --seed 3":     "leasenode-chaos --faults kill,pause --seed 3",
		"--workload-command it's --seed 3": `leasenode-chaos --workload-command 'it'\''s' --seed 3`,
	} {
		running := false
		cmd := rootCommand(environment{}, &running)
		require.NoError(t, cmd.ParseFlags(strings.Fields(line)))
		if got := rerunCommand("leasenode-chaos", runConfig{seed: 3}, cmd.Flags()); got != want {
			t.Errorf("rerunCommand(%q) = %s, want %s", line, got, want)
		}
	}
}

func TestInvocation(t *testing.T) {
	for path, want := range map[string]string{
		"leasenode-chaos":                     "leasenode-chaos",
		"./my tools/leasenode-chaos":          "'./my tools/leasenode-chaos'",
		"bin/jepsen-like":                     "bin/jepsen-like",
		"/tmp/go-build1/b001/exe/jepsen-like": "go run ./jepsen-like",
		"/cache/0f/0f3a-d/jepsen-like":        "go run ./jepsen-like",
	} {
		if got := invocation(path); got != want {
			t.Errorf("invocation(%q) = %s, want %s", path, got, want)
		}
	}
}

func TestNodeBinaryIsFoundWithoutGo(t *testing.T) {
	installed := binaries.Leasenode(t)
	self, err := os.Executable()
	require.NoError(t, err)
	t.Setenv("PATH", filepath.Dir(installed))
	for node, want := range map[string]string{realNode: installed, chaosNode: self} {
		c := runConfig{node: node}
		if _, err := c.findBinary(t.Context(), t.Output()); err != nil || c.binary != want {
			t.Errorf("findBinary() for %s = %q, %v, want %q", node, c.binary, err, want)
		}
	}
	t.Setenv("PATH", t.TempDir())
	command(t.Context(), "--out", t.TempDir()).expect(t, exitUsage, "pass --leasenode")
}

func TestHelpNamesEveryFault(t *testing.T) {
	help := command(t.Context(), "--help")
	for _, about := range nemesis.Kinds() {
		if !strings.Contains(help.stdout, string(about.Kind)) {
			t.Errorf("--help does not name %s", about.Kind)
		}
		needsChaosnode := about.Group == nemesis.Clock || nemesis.EffectOf(about.Kind) == nemesis.Disk || about.Kind == nemesis.KillSnapshot
		if marked := strings.Contains(help.stdout, about.Text+" *\n"); marked != (needsChaosnode && !about.Explicit) {
			t.Errorf("--help marks %s: %v, want the opposite", about.Kind, marked)
		}
	}
}

// A long, silent build looks like a hang.
func TestBuildIsAnnounced(t *testing.T) {
	t.Chdir("..")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	var output strings.Builder
	release, err := (&runConfig{node: realNode}).findBinary(ctx, &output)
	release()
	if err == nil || !strings.HasPrefix(output.String(), "leasenode-chaos: building leasenode") || strings.Count(output.String(), "\n") != 1 {
		t.Errorf("findBinary() printed %q, %v, want one line about the build and an error", &output, err)
	}
}

// Each command line selects a node binary. The number counts the faults that are omitted because they need
// chaosnode.
func TestNodeBinarySelection(t *testing.T) {
	for line, want := range map[string]string{
		"":                                  "leasenode, omitted 11",
		"--faults process":                  "leasenode, omitted 1",
		"--faults kill,pause":               "leasenode, omitted 0",
		"--faults process --node chaosnode": "chaosnode, omitted 0",
		"--node chaosnode":                  "chaosnode, omitted 0",
		"--faults kill-snapshot":            "chaosnode, omitted 0",
		"--faults process,kill-snapshot":    "chaosnode, omitted 0",
		"--faults kill,disk":                "chaosnode, omitted 0",
		"--faults all,clock-fast":           "chaosnode, omitted 0",
		"--faults all,disk":                 "chaosnode, omitted 0",
		"--broken stale-reads":              "chaosnode, omitted 0",
	} {
		s := settings{}
		flags := pflag.NewFlagSet("", pflag.ContinueOnError)
		s.define(flags)
		require.NoError(t, flags.Parse(strings.Fields(line)))
		c, err := s.resolve(flags)
		if got := fmt.Sprintf("%s, omitted %d", c.node, len(c.omitted)); err != nil || got != want {
			t.Errorf("resolve(%q) = %s, %v, want %s", line, got, err, want)
		}
	}
}

func TestPartitionIncludesTheApplication(t *testing.T) {
	for line, want := range map[string][]nemesis.Kind{
		"--faults partition":                        nil,
		"--faults partition --workload-command app": {nemesis.PartitionOwner},
		"--faults isolate --workload-command app":   nil,
	} {
		s := settings{}
		flags := pflag.NewFlagSet("", pflag.ContinueOnError)
		s.define(flags)
		require.NoError(t, flags.Parse(strings.Fields(line)))
		c, err := s.resolve(flags)
		require.NoError(t, err)
		require.Equal(t, want, c.schedule.Takeovers, line)
		require.NotEmpty(t, c.schedule.Steps, line)
	}
}

func TestOwnerFaultNamedBesideAllRequiresAService(t *testing.T) {
	s := settings{}
	flags := pflag.NewFlagSet("", pflag.ContinueOnError)
	s.define(flags)
	require.NoError(t, flags.Parse([]string{"--faults", "all,kill-owner"}))
	_, err := s.resolve(flags)
	require.ErrorContains(t, err, "[kill-owner] require a service")
}
