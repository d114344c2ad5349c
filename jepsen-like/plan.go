package main

import (
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// plan sets c.schedule, c.node and c.omitted from c.faults, the words of --faults. Each word is the name of one kind
// of fault, of a group such as "process", or "all".
func (c *runConfig) plan() error {
	kinds, err := nemesis.Parse(c.faults)
	if err != nil {
		return usagef("--faults: %v", err)
	}
	for _, name := range c.faults {
		if !c.store.Allows(nemesis.Kind(name)) {
			return usagef("--faults: %s requires a --store that supports it", name)
		}
	}

	kinds = slices.DeleteFunc(kinds, c.isSkipped)
	c.chooseNode(kinds)
	kinds, err = c.dropUnsupported(kinds)
	if err != nil {
		return err
	}
	c.schedule = nemesis.Plan(nemesis.Options{
		Seed:      c.seed,
		Nodes:     c.nodes,
		Holders:   c.holders,
		Time:      c.time,
		Kinds:     kinds,
		Intensity: c.intensity,
	})
	return nil
}

// names reports whether --faults contains word.
func (c *runConfig) names(word string) bool { return slices.Contains(c.faults, word) }

// isSkipped reports whether to leave a fault out silently, because the run has no target for it. If such a fault is
// not skipped, [settings.resolve] rejects the schedule.
func (c *runConfig) isSkipped(kind nemesis.Kind) bool {
	switch {
	case !c.store.Allows(kind):
		return true
	case c.names(string(kind)):
		return false
	case nemesis.GroupOf(kind) == nemesis.Owner && !c.hasApplication() && c.names("all"):
		return true
	default:
		return needsService(kind) && c.command == nil
	}
}

// needsService reports whether a fault applies only to the replicas of a service.
func needsService(k nemesis.Kind) bool {
	switch k {
	case nemesis.RollingRestart, nemesis.Scale, nemesis.PartitionReplicas, nemesis.KillReplicas:
		return true
	default:
		return false
	}
}

// chooseNode selects chaosnode if the flags explicitly request something that leasenode does not
// support.
func (c *runConfig) chooseNode(kinds []nemesis.Kind) {
	switch {
	case c.node != "": // the user has chosen
	case slices.ContainsFunc(kinds, c.demandsChaosnode) || c.broken != "":
		c.node = chaosNode
	default:
		c.node = realNode
	}
}

// needsChaosnode reports whether a fault needs the node binary with an injectable clock and disk.
func needsChaosnode(kind nemesis.Kind) bool {
	effect := nemesis.EffectOf(kind)
	return effect == nemesis.Clock || effect == nemesis.Disk || kind == nemesis.KillSnapshot
}

// demandsChaosnode reports whether a fault needs chaosnode, and the user clearly wants it. One that only came with
// "all" or the group "process" is optional, because most of their faults work with leasenode.
func (c *runConfig) demandsChaosnode(kind nemesis.Kind) bool {
	if !needsChaosnode(kind) {
		return false
	}
	if c.names(string(kind)) {
		return true
	}
	group := nemesis.GroupOf(kind)
	return group != nemesis.Process && c.names(string(group))
}

// dropUnsupported drops the optional faults that the node binary does not support. It fails for a required
// one.
func (c *runConfig) dropUnsupported(kinds []nemesis.Kind) ([]nemesis.Kind, error) {
	needsPause := slices.ContainsFunc(kinds, func(k nemesis.Kind) bool { return nemesis.GroupOf(k) == nemesis.Pause })
	if needsPause && !cluster.CanPause {
		return nil, usagef("this platform cannot pause processes: select other faults with --faults")
	}
	if c.node == chaosNode {
		return kinds, nil
	}

	var supported, optional, required []nemesis.Kind
	for _, kind := range kinds {
		switch {
		case c.demandsChaosnode(kind):
			required = append(required, kind)
		case needsChaosnode(kind):
			optional = append(optional, kind)
		default:
			supported = append(supported, kind)
		}
	}
	if len(required) > 0 {
		return nil, usagef("faults %v require chaosnode: omit --node or use --node chaosnode", required)
	}
	c.omitted = optional
	return supported, nil
}
