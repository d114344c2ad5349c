package main

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/logtest"
)

// runDialing runs a command line with the real client.
func runDialing(ctx context.Context, line string) outcome {
	var stdout, stderr logtest.Buffer
	code := run(ctx, process{name: "leasenode", args: strings.Fields(line), stdout: &stdout, stderr: &stderr, zone: time.UTC, dial: dialCluster})
	return outcome{code, stdout.String(), stderr.String()}
}

// TestCommandsUseOrRejectConnectionFlags checks that no command silently ignores a global flag. Given a bogus
// value, a command must either fail or warn because of that value, or say that it does not use the flag.
func TestCommandsUseOrRejectConnectionFlags(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, os.CopyFS(filepath.Join(dir, "store"), os.DirFS("../../proxy/internal/tenantdb/testdata/format2")))
	t.Chdir(dir)
	require.Equal(t, exitOK, runDialing(t.Context(), "database export notes/Acme acme.db --sqlite store").code)
	blamesFlag := regexp.MustCompile(`bogus|cluster.(id|ID)|token-file is`)
	// These are complete command lines for the commands that need arguments.
	lines := append(timedCommands(),
		"backup end-hold-off --no-holders-left",
		"proxy --service x --listen x --key x",
		"database adopt notes --sqlite store",
		"database exec notes/Acme --sqlite store -- true",
		"database import notes/Acme acme.db --sqlite store",
		"database list notes --sqlite store",
		"serve --id n1 --data-dir d --peer-addr 127.0.0.1:1 --api-addr 127.0.0.1:2 --cluster n1=127.0.0.1:1")
	eachCommand((&app{output: newChoice("table", "json")}).rootCommand(), func(cmd *cobra.Command) {
		line := strings.TrimPrefix(cmd.CommandPath(), "leasenode ")
		isGroup := cmd.HasSubCommands() && line != "dev"
		if isGroup || line == "backup restore" { // restore reads its file before it connects
			return
		}
		if i := slices.IndexFunc(lines, func(l string) bool { return strings.HasPrefix(l, line) }); i >= 0 {
			line = lines[i]
		}
		subcommand := strings.Fields(cmd.CommandPath())[1:]
		help := invocation{}.run(append(subcommand, "--help")...).stdout
		for _, flags := range []string{
			"--endpoints bogus",
			"--cluster-id bogus\x00id",
			"--token-file bogus",
			"--tls-ca bogus --tls-cert bogus --tls-key bogus",
		} {
			ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
			got := runDialing(ctx, flags+" "+line)
			cancel()
			flag := strings.Fields(flags)[0]
			rejected := strings.Contains(got.stderr, "does not use "+flag)
			silent := got.code == exitOK && !strings.Contains(got.stderr, "warning:")
			if silent || (!rejected && !blamesFlag.MatchString(got.stdout+got.stderr)) {
				t.Errorf("%s ignores %s: %+v", line, flag, got)
			}
			// The help must list exactly the flags that the command uses.
			assert.Equal(t, !rejected, strings.Contains(help, flag+" string"), line+" --help has "+flag)
		}
	})
}

func TestEnvironmentOfUnusedFlagsIsIgnored(t *testing.T) {
	got := invocation{env: []string{"LEASENODE_ENDPOINTS=h:1", "LEASENODE_TOKEN_FILE="}}.run("version")
	assert.Equal(t, exitOK, got.code, "exit code")
}
