package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/workload"
	"github.com/leasenode/leasenode/lease"
)

// system is the cluster under test. Its operator acts as an administrator: it removes members when a fault asks
// for that, and adds them back. Its client reaches the nodes directly, so network faults do not affect it.
type system struct {
	*cluster.Cluster
	client   *client.Client
	operator *workload.Operator
}

func (s system) close() error { return errors.Join(s.Close(), s.client.Close()) }

// target is what faults are injected into: the cluster and the holder processes.
type target struct {
	system
	*holderSet
}

var _ faults.Target = target{}

// startCluster starts the cluster.
func (t *chaosRun) startCluster(ctx context.Context) (system, error) {
	var flags []string
	if t.node == realNode {
		flags = smallLog
	}
	c, err := cluster.Open(ctx, cluster.Config{
		Dir:       filepath.Join(t.dir, "nodes"),
		Nodes:     t.runConfig.nodes,
		Program:   cluster.Program(t.node),
		Binary:    t.binary,
		OldBinary: t.oldBinary,
		Broken:    t.broken,
		PowerCuts: t.powerCuts,
		Flags:     flags,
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

// findWorkloadKey returns the key of a workload whose reports name none. That is workloadKey, unless the workload
// ignores it and has acquired a key of its own. With several of those, it also returns an error.
func (t *chaosRun) findWorkloadKey(ctx context.Context, sys system) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, t.evidenceTimeout())
	defer cancel()
	// After an error, findVictim reports that workloadKey is not held.
	page, _ := sys.client.List(ctx, lease.ListRequest{PageSize: lease.MaxPageSize})
	var keys []string
	for _, result := range page.Results {
		if key := result.Record.Key; key == workloadKey || !strings.HasPrefix(key, keyPrefix) {
			keys = append(keys, key)
		}
	}
	switch {
	case len(keys) == 0 || slices.Contains(keys, workloadKey):
		return workloadKey, nil
	case len(keys) > 1:
		return keys[0], fmt.Errorf(`the workload has acquired %q and %q, but "wrote EPOCH" names no key: `+
			"use $LEASENODE_KEY for the one to test, and report only its writes", keys[0], keys[1])
	}
	return keys[0], nil
}

// heldKeys returns the keys of the built-in holders.
func heldKeys() []string {
	var keys []string
	for key := range holderKeys {
		keys = append(keys, fmt.Sprintf("%slease-%d", keyPrefix, key+1))
	}
	return keys
}

func holderName(n int) string { return fmt.Sprintf("h%d", n+1) }

// holderSpec returns how to start holder n: as the user's workload if there is one, or else as the harness's
// own "hold" subcommand.
func (t *chaosRun) holderSpec(n int, sys system) (holderSpec, error) {
	spec := holderSpec{name: holderName(n), log: filepath.Join(t.dir, "holders", holderName(n)+".log")}
	addrs := strings.Join(sys.Endpoints(), ",")
	resource := filepath.Join(t.dir, "resource")
	if t.hasWorkload() {
		// Each instance gets its own network proxies to the nodes, so that it can be partitioned alone.
		route, err := sys.OpenRoute()
		if err != nil {
			return spec, err
		}
		spec.args = shellArgs(t.workloadCommand)
		spec.partition = func() (heal func()) { return sys.Partition(route) }
		spec.env = []string{
			"LEASENODE_ENDPOINTS=" + strings.Join(route.Endpoints(), ","),
			"LEASENODE_KEY=" + workloadKey,
			"LEASENODE_HOLDER=" + spec.name,
			"LEASENODE_RESOURCE=" + resource,
			"PATH=" + os.Getenv("PATH") + string(os.PathListSeparator) + filepath.Dir(t.binary),
		}
		return spec, nil
	}

	self, err := os.Executable()
	if err != nil {
		return spec, fmt.Errorf("locate the harness executable: %w", err)
	}
	spec.args = []string{
		self, "hold",
		"--name", spec.name,
		"--endpoints", addrs,
		"--resource", resource,
		"--seed", fmt.Sprint(t.seed + uint64(n)<<16), // a different seed for each holder
	}
	for _, key := range heldKeys() {
		spec.args = append(spec.args, "--key", key)
	}
	return spec, nil
}
