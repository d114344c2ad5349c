package crashtest_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
)

// The recovery procedures in docs/operations must work as written, so the tests run the very commands on those pages.
// This file has the helpers that extract the commands, and run them on a test cluster.

// The sections of the documentation that have recovery commands, as file#heading.
const (
	docSave       = "backup-restore.md#Save a backup"
	docMostDisks  = "disaster-recovery.md#Recover from quorum loss"
	docAllDisks   = "disaster-recovery.md#Recover from the loss of all disks"
	docNoBackup   = "disaster-recovery.md#Recover without a backup"
	docFloor      = "disaster-recovery.md#Start above a known epoch"
	docRehearse   = "disaster-recovery.md#Rehearse a recovery"
	docFinish     = "backup-restore.md#Finish the restore"
	docHoldOff    = "backup-restore.md#The hold-off"
	docWrong      = "disaster-recovery.md#Recover from restoring the wrong backup"
	docTestBackup = "backup-restore.md#Test a backup"
	docMinority   = "disaster-recovery.md#Recover from a rolled-back minority"
	docReplace    = "membership.md#Replace a node"
	docMove       = "membership.md#Move a node to another address"
	docCorruption = "data-corruption.md#Recover from a corrupt state file"
	docDiverged   = "data-corruption.md#Recover a diverged node"
)

// readRecoveryCommands returns the command blocks by section. It reads three whole pages, and two sections of
// membership.md. Every fenced code block counts as commands, unless its language is "text".
func readRecoveryCommands(t *testing.T) map[string][]string {
	t.Helper()
	// Each match is either a heading (group 1), or a code block with its language and content (groups 2 and 3).
	headingOrBlock := regexp.MustCompile("(?ms)^#+ ([^\n]*)$|^ *```([^\n]*)\n(.*?)^ *```$")
	blocks := map[string][]string{}
	for _, scope := range []string{"backup-restore.md", "disaster-recovery.md", "data-corruption.md", docReplace, docMove} {
		file, _, _ := strings.Cut(scope, "#")
		text, err := os.ReadFile(filepath.Join("../../../docs/operations", file))
		require.NoError(t, err)
		section := ""
		for _, found := range headingOrBlock.FindAllStringSubmatch(string(text), -1) {
			heading, language, commands := found[1], found[2], found[3]
			inScope := scope == file || scope == section
			if heading != "" {
				section = file + "#" + heading
			} else if inScope && language != "text" {
				blocks[section] = append(blocks[section], commands)
			}
		}
	}
	return blocks
}

// runbook runs documented commands on a cluster. It replaces only paths and addresses.
type runbook struct {
	t      *testing.T
	c      *cluster
	blocks map[string][]string
	// unused are the sections that the test has yet to run.
	unused []string
	// clusterID is the operator's LEASENODE_CLUSTER_ID, which the documentation recommends setting.
	clusterID string
	// dataDir and backups replace /var/lib/leasenode and /backups. scratchAPI and scratchPeer are the addresses of
	// the cluster that tests a backup.
	dataDir, backups, scratchAPI, scratchPeer string
}

func newRunbook(c *cluster, blocks map[string][]string, sections []string) *runbook {
	b := &runbook{t: c.T, c: c, blocks: blocks, unused: slices.Clone(sections), backups: c.T.TempDir(), scratchAPI: c.FreeAddr(), scratchPeer: c.FreeAddr()}
	b.pin()
	return b
}

// pin sets b.clusterID to the ID of the running cluster, so that later commands accept no other cluster.
func (b *runbook) pin() {
	b.t.Helper()
	client := b.c.Dial()
	b.c.Eventually("the cluster reports its ID", func(ctx context.Context) bool {
		status, err := client.Status(ctx)
		b.clusterID = status.ClusterID
		return err == nil && b.clusterID != ""
	})
}

// take returns the n command blocks of a section, with the test's paths and addresses in place of the documented ones.
// It marks the section as used, so the caller must run them all.
func (b *runbook) take(section string, n int) []string {
	b.t.Helper()
	blocks := slices.Clone(b.blocks[section])
	if len(blocks) != n {
		b.t.Fatalf("docs/operations/%s has %d command blocks, and the test runs %d", section, len(blocks), n)
	}
	b.unused = slices.DeleteFunc(b.unused, func(s string) bool { return s == section })
	_, apiPort, _ := strings.Cut(b.scratchAPI, ":")
	_, peerPort, _ := strings.Cut(b.scratchPeer, ":")
	replacements := []string{
		// What the documentation says, and what the test uses instead.
		"/var/lib/leasenode", b.dataDir,
		"/backups", b.backups,
		"/tmp/look", b.t.TempDir(),
		"7291", apiPort,
		"7191", peerPort,
	}
	// The documentation's nodes are at 10.0.0.1, 10.0.0.2 and so on, or at the same numbers in 10.1.0.
	for k, n := range b.c.Nodes {
		for _, network := range []string{"10.0.0", "10.1.0"} {
			host := fmt.Sprintf("%s.%d", network, k+1)
			replacements = append(replacements, host+":7101", n.PeerAddr, host+":7201", n.APIAddr)
		}
	}
	for i, block := range blocks {
		blocks[i] = strings.NewReplacer(replacements...).Replace(block)
	}
	return blocks
}

// run runs the only command block of a section.
func (b *runbook) run(section string) {
	b.t.Helper()
	b.shell(b.take(section, 1)[0])
}

func (b *runbook) command(script string) *exec.Cmd {
	cmd := exec.Command("sh", "-e", "-c", script)
	cmd.Env = append(os.Environ(), "PATH="+filepath.Dir(b.c.Binary)+":"+os.Getenv("PATH"),
		"LEASENODE_ENDPOINTS="+strings.Join(b.c.Endpoints(), ","), "LEASENODE_CLUSTER_ID="+b.clusterID,
		"LEASENODE_TIMEOUT=1m", "LEASENODE_HEDGE_DELAY=5s") // for a busy machine
	return cmd
}

func (b *runbook) shell(script string) {
	b.t.Helper()
	out, err := b.command(script).CombinedOutput()
	b.t.Logf("%s\n%s", script, out)
	require.NoError(b.t, err)
}

// testBackup runs the section that restores a backup into a scratch cluster. Its first block starts that cluster, and
// keeps running. The second runs once the cluster has a leader.
func (b *runbook) testBackup() {
	b.t.Helper()
	blocks := b.take(docTestBackup, 2)
	dev := b.command("exec " + blocks[0])
	require.NoError(b.t, dev.Start())
	defer func() {
		_ = dev.Process.Signal(syscall.SIGTERM)
		if err := dev.Wait(); err != nil {
			b.t.Errorf("command %q failed: %v", blocks[0], err)
		}
	}()
	c, err := client.Dial([]string{b.scratchAPI})
	require.NoError(b.t, err)
	defer c.Close()
	b.c.Eventually("the scratch cluster has a leader", func(ctx context.Context) bool {
		status, err := c.Status(ctx)
		return err == nil && status.Leader != ""
	})
	b.shell(blocks[1])
}
