package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
)

// system is the cluster under test, and the operator that repairs its membership.
type system struct {
	*cluster.Cluster
	client   *client.Client
	operator *workload.Operator
}

func (s system) close() error { return errors.Join(s.Close(), s.client.Close()) }

// target is a cluster with its holders.
type target struct {
	system
	*holderSet
}

var _ faults.Target = target{}

// open starts the cluster.
func (t *chaosRun) open(ctx context.Context) (system, error) {
	c, err := cluster.Open(ctx, cluster.Config{
		Dir:       filepath.Join(t.dir, "nodes"),
		Nodes:     t.runConfig.nodes,
		Program:   cluster.Program(t.node),
		Binary:    t.binary,
		OldBinary: t.oldBinary,
		Broken:    t.broken,
		LogStores: t.runConfig.logStores(),
		OnEvent:   t.recorder.AddEvent,
		Now:       t.now,
	})
	if err != nil {
		return system{}, err
	}

	admin, err := client.Dial(c.Direct())
	if err != nil {
		return system{}, errors.Join(err, c.Close())
	}
	operator := workload.NewOperator(admin, c.Names())
	c.SetOperator(operator)
	return system{c, admin, operator}, nil
}

// workloadKey is the key that the instances of the user's workload contend for.
const workloadKey = keyPrefix + "w1"

// heldKeys returns the keys of the built-in holders.
func heldKeys() []string {
	var keys []string
	for key := range holderKeys {
		keys = append(keys, fmt.Sprintf("%slease-%d", keyPrefix, key+1))
	}
	return keys
}

func holderName(n int) string { return fmt.Sprintf("h%d", n+1) }

// holderSpec returns the command for holder n.
func (t *chaosRun) holderSpec(n int, sys system) (holderSpec, error) {
	p := holderSpec{name: holderName(n), log: filepath.Join(t.dir, "holders", holderName(n)+".log")}
	addrs := strings.Join(sys.Endpoints(), ",")
	resource := filepath.Join(t.dir, "resource")
	if len(t.runConfig.workloadArgs) > 0 {
		r, err := sys.OpenRoute()
		if err != nil {
			return p, err
		}
		p.args = t.runConfig.workloadArgs
		p.partition = func() (heal func()) { return sys.Partition(r) }
		p.env = []string{
			"LEASENODE_ENDPOINTS=" + strings.Join(r.Endpoints(),
				","), "LEASENODE_KEY=" + workloadKey, "LEASENODE_HOLDER=" + p.name,
			"LEASENODE_RESOURCE=" + resource,
		}
		return p, nil
	}

	self, err := os.Executable()
	if err != nil {
		return p, fmt.Errorf("locate the harness executable: %w", err)
	}
	p.args = []string{
		self, "hold",
		"--name", p.name,
		"--endpoints", addrs,
		"--resource", resource,
		"--seed", fmt.Sprint(t.seed + uint64(n)<<16),
	}
	for _, key := range heldKeys() {
		p.args = append(p.args, "--key", key)
	}
	return p, nil
}
