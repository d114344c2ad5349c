package crashtest_test

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// TestDisasters runs each recover… function on a cluster of three. It causes a disaster, and then repairs it with the
// commands from docs/operations:
//
//	b.run(docX)      runs the command block of the section that docX names
//	b.take(docX, n)  returns the section's n blocks instead
//	b.shell(script)  runs other commands
//	r.ownAll(n)      waits until background clients have acquired n keys again, at higher epochs than ever before
//
// c.checkDurable checks that the given grants have survived. Nodes are numbered from 0, so node 0 is n1.

// n3 is the node that fails in the documentation's examples.
const n3 = 2

func recoverLostDisk(c *cluster, b *runbook) {
	acked := c.grantSome()
	c.Kill(n3)
	b.replace(docReplace)
	c.checkDurable(acked)
}

// recoverWithEpochFloor loses the data of all nodes. It then follows the runbook to set an epoch floor, which makes the
// empty cluster start its epochs above those of the lost one.
func recoverWithEpochFloor(c *cluster, b *runbook) {
	r := startReplicas(c)
	r.ownAll(32)
	c.KillAll()
	for k := range c.Nodes {
		c.wipe(k)
	}
	c.StartAll()
	b.run(docFloor)
	r.restart()
	r.ownAll(32)
}

// recoverRolledBackMinority starts n3 from an outdated copy of its data, which must make it exit.
// It then tries both remedies: the current directory, and replacing the member.
func recoverRolledBackMinority(c *cluster, b *runbook) {
	outdated := c.outdatedCopy(n3, 0, 1)
	c.Kill(n3)
	acked := c.grantSome()
	current := c.Nodes[n3].DataDir
	c.Nodes[n3].DataDir = outdated
	c.Start(n3)
	c.checkExit(n3, node.ExitRolledBack, "leasenode member replace n3")

	c.Nodes[n3].DataDir = current // the first remedy
	c.Start(n3)
	c.AwaitAgreement()

	c.Kill(n3)
	b.replace(docMinority)
	c.checkDurable(acked)
}

// recoverRolledBackMajority starts n1 and n2 (indexes 0 and 1) from outdated copies. Although they are a majority, they
// must exit when n3, the witness, tells them that they are outdated. The cluster is then restored from n3.
func recoverRolledBackMajority(c *cluster, b *runbook) {
	outdated := []string{c.outdatedCopy(0, n3), c.outdatedCopy(1, n3)}
	r := startReplicas(c)
	r.ownAll(16)
	for i, dir := range outdated {
		c.Kill(i)
		c.Nodes[i].DataDir = dir
	}
	for range 2 { // the witness reports it at every start
		c.Start(0)
		c.Start(1)
		c.checkExit(0, node.ExitRolledBack, "leasenode init --restore")
		c.checkExit(1, node.ExitRolledBack, "leasenode init --restore")
	}
	c.Kill(n3)

	// A restart without the witness does not make n2 forget the report.
	c.Start(1)
	c.awaitLog(1, "this node does not vote")
	c.Eventually("the status names the witness", func(ctx context.Context) bool {
		ctx, cancel := context.WithTimeout(ctx, 200*time.Millisecond)
		defer cancel()
		_, err := c.Dial(1).Status(ctx)
		return err != nil && strings.Contains(err.Error(), "member n3 reported")
	})
	c.Kill(1)
	out, err := b.command("leasenode check " + outdated[1]).CombinedOutput()
	require.Error(c.T, err)
	require.Contains(c.T, string(out), "reported as rolled back by member n3")

	// An outdated directory can be saved too, for when no other is left.
	b.shell("leasenode backup save " + b.backups + " --from-dir " + outdated[0])
	b.restoreFromNode(n3)
	b.run(docHoldOff)
	r.ownAll(16)
}

// recoverAtNewAddresses restarts all nodes at other addresses, the first with the runbook's
// command.
func recoverAtNewAddresses(c *cluster, b *runbook) {
	acked := c.grantSome()
	c.KillAll()
	for k := range c.Nodes {
		c.Nodes[k].PeerAddr, c.Nodes[k].APIAddr = c.FreeAddr(), c.FreeAddr()
	}
	c.Peers = proccluster.ClusterFlag(c.Nodes)
	c.Start(1)
	c.Start(2)
	b.dataDir = c.Nodes[0].DataDir
	// With exec, the node replaces the shell, so the test's signals reach it.
	serve := b.command("exec " + b.take(docMove, 1)[0])
	c.Command = func(int) proccluster.Command {
		return proccluster.Command{Path: serve.Path, Args: serve.Args[1:], Env: serve.Env}
	}
	c.Start(0)
	c.AwaitAgreement()
	c.checkDurable(acked)
}

// recoverCorruptState corrupts a record on n3, which must exit, and have the record again after a
// restart.
func recoverCorruptState(c *cluster, b *runbook) {
	b.corruptRecord("k")
	// A backup verifies the state, which saves waiting for the periodic check. If the client has discovered the other
	// nodes by then, one of them produces the backup.
	out, err := b.command("leasenode backup save " + b.backups + " --timeout 5s --endpoints " + c.Nodes[n3].APIAddr).Output()
	if err == nil && !regexp.MustCompile(`by node n[12]\n`).Match(out) {
		c.T.Errorf("a corrupt state was saved:\n%s", out)
	}
	c.checkExit(n3, node.ExitStorage, "the stored state is corrupt")
	c.Start(n3)
	ready := b.take(docCorruption, 1)[0]
	c.Eventually(ready, func(context.Context) bool { return b.command(ready).Run() == nil })
	c.Eventually("n3 has the record again", func(context.Context) bool { // a ready node can still lag
		return b.command("leasenode get k --stale --endpoints "+c.Nodes[n3].APIAddr+" | grep owner-of-k").Run() == nil
	})
}

// recoverDivergedNode alters n3's log, so that its state differs from the others'. It must exit at
// every start until it is replaced.
func recoverDivergedNode(c *cluster, b *runbook) {
	acked := c.grantSome()
	b.shell("leasenode acquire k --ttl 1h --owner right-owner")
	c.AwaitAgreement()
	c.Kill(n3)
	c.AwaitServing()
	require.NoError(c.T, alterLog(c.Nodes[n3].DataDir, strings.NewReplacer("right-owner", "wrong-owner")))
	for range 2 { // a restart does not help
		c.Start(n3)
		c.checkExit(n3, node.ExitDiverged, "restart it once")
	}
	b.dataDir = c.Nodes[n3].DataDir
	b.run(docDiverged)
	b.replace(docReplace)
	c.checkDurable(acked)
}

// alterLog rewrites the entries of a stopped node with valid checksums, as corrupt memory can.
func alterLog(dir string, replacer *strings.Replacer) (err error) {
	stores, err := storage.Open(storage.Config{
		Dir: dir, Initialized: true, Logger: hclog.NewNullLogger(), Registry: prometheus.NewRegistry(),
		OnFailure: func(error) {}, OnHang: func(error) {}, IsLeader: func() bool { return false },
	})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, stores.Close()) }()
	last, err := stores.Logs.LastIndex()
	var entries []*raft.Log
	for index := uint64(2); index <= last && err == nil; index++ { // entry 1 is the initial configuration
		var entry raft.Log
		err = stores.Logs.GetLog(index, &entry)
		entry.Data = []byte(replacer.Replace(string(entry.Data)))
		entries = append(entries, &entry)
	}
	if err != nil {
		return err
	}
	return errors.Join(stores.Logs.DeleteRange(2, last), stores.Logs.StoreLogs(entries))
}

// grantSome grants keys, and returns the acknowledged grants.
func (c *cluster) grantSome() map[string]lease.Record {
	l := c.startLoad("before", 4)
	l.waitFor(20)
	return l.end()
}

// checkExit waits until node i has exited with code, and checks that it has logged text.
func (c *cluster) checkExit(i, code int, text string) {
	c.T.Helper()
	if got, log := c.AwaitExit(i); got != code || !strings.Contains(log, text) {
		c.T.Fatalf("n%d has exited with code %d, want %d and %q:\n%s", i+1, got, code, text, tail(log, 1000))
	}
}

// outdatedCopy copies the directory of node i, and restarts the node. Nodes remember how often their peers have
// started. It waits until each of the nodes in witnesses has seen this second start, which the copy lacks, and so can
// tell that the copy is outdated.
func (c *cluster) outdatedCopy(i int, witnesses ...int) (dir string) {
	c.T.Helper()
	c.AwaitAgreement()
	c.Kill(i)
	dir = c.copyOf(i)
	c.Start(i)
	for _, witness := range witnesses {
		c.Eventually("the witness has seen the restart", func(context.Context) bool {
			identity, err := peer.ReadIdentity(c.Nodes[witness].DataDir)
			return err == nil && identity.LastStarts[c.Nodes[i].ID].StartCount > 1
		})
	}
	return dir
}

// replace starts the stopped n3 on an empty directory, and runs section, which must make it a voter.
func (b *runbook) replace(section string) {
	b.t.Helper()
	b.c.wipe(n3)
	b.c.Start(n3)
	b.c.awaitPending()
	b.run(section)
	b.c.AwaitAgreement()
	b.c.Kill(0) // the quorum now needs n3
	b.c.AwaitServing()
}

// corruptRecord grants key to "owner-of-KEY", and changes that owner in the state file of n3, a follower.
func (b *runbook) corruptRecord(key string) {
	b.t.Helper()
	owner := "owner-of-" + key
	if b.c.Leader() == n3 {
		b.shell("leasenode member transfer")
	}
	b.shell("leasenode acquire " + key + " --ttl 1h --owner " + owner)
	b.c.Eventually("n3 has stored the record", func(context.Context) bool { // a listing flushes the write buffer
		return b.command("leasenode list --stale --endpoints "+b.c.Nodes[n3].APIAddr+" | grep "+owner).Run() == nil
	})
	file, err := os.OpenFile(filepath.Join(b.c.Nodes[n3].DataDir, "state", "state-1.db"), os.O_WRONLY, 0)
	require.NoError(b.t, err)
	defer file.Close()
	content, err := os.ReadFile(file.Name())
	require.NoError(b.t, err)
	for _, at := range regexp.MustCompile(owner).FindAllIndex(content, -1) {
		_, err := file.WriteAt([]byte("X"), int64(at[0]))
		require.NoError(b.t, err)
	}
}
