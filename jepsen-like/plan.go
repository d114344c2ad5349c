package main

import (
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// This file decides which faults a run injects. c.faults has the words of --faults. Each is the name of one
// kind of fault, of a group such as "process", or "all".
//
// Not every fault is possible in every run: some need a user's service, some its data store (--store), and some
// "chaosnode", a node binary into which clock and disk faults can be injected. In general, an impossible fault is an
// error if the user has named it, and is dropped if it only came with "all" or a group.

// plan sets c.schedule, c.node and c.omitted.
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

	// Drop the faults of a store, a service or a key's owner if the run has none. Those that the user has named stay,
	// so that [settings.resolve] reports them as an error.
	kinds = slices.DeleteFunc(kinds, func(k nemesis.Kind) bool { return !c.store.Allows(k) })
	if c.command == nil { // there is no service
		kinds = slices.DeleteFunc(kinds, func(k nemesis.Kind) bool {
			return needsService(k) && !slices.Contains(c.faults, string(k))
		})
	}
	if !c.hasApplication() && slices.Contains(c.faults, "all") {
		kinds = withoutGroup(kinds, nemesis.Owner)
	}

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

// withoutGroup returns the kinds that are not in group.
func withoutGroup(kinds []nemesis.Kind, group nemesis.Group) []nemesis.Kind {
	return nemesis.Possible(kinds, group)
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
	case len(c.requiredKinds(kinds)) > 0 || c.broken != "":
		c.node = chaosNode
	default:
		c.node = realNode
	}
}

// needingChaosnode returns those of kinds that cannot be injected into an unmodified leasenode: the faults of
// the clock and the disk, and a kill during a snapshot.
func needingChaosnode(kinds []nemesis.Kind) []nemesis.Kind {
	return slices.DeleteFunc(slices.Clone(kinds), func(kind nemesis.Kind) bool {
		switch nemesis.EffectOf(kind) {
		case nemesis.Clock, nemesis.Disk:
			return false
		default:
			return kind != nemesis.KillSnapshot
		}
	})
}

// requiredKinds returns the faults that need chaosnode, and that the user clearly wants. That excludes those
// that only came with "all" or the group "process", whose other faults work with leasenode.
func (c *runConfig) requiredKinds(kinds []nemesis.Kind) []nemesis.Kind {
	if slices.Contains(c.faults, "all") {
		return nil
	}
	return slices.DeleteFunc(needingChaosnode(kinds), func(kind nemesis.Kind) bool {
		group := string(nemesis.GroupOf(kind))
		viaProcessGroup := group == string(nemesis.Process) && slices.Contains(c.faults, group)
		named := slices.Contains(c.faults, string(kind))
		return viaProcessGroup && !named
	})
}

// dropUnsupported drops the optional faults that the node binary does not support. It fails for a required
// one.
func (c *runConfig) dropUnsupported(kinds []nemesis.Kind) ([]nemesis.Kind, error) {
	needsPause := len(withoutGroup(kinds, nemesis.Pause)) < len(kinds)
	if needsPause && !cluster.CanPause {
		return nil, usagef("this platform cannot pause processes: select other faults with --faults")
	}
	unsupported := needingChaosnode(kinds)
	if c.node == chaosNode || len(unsupported) == 0 {
		return kinds, nil
	}
	if required := c.requiredKinds(kinds); len(required) > 0 {
		return nil, usagef("faults %v require chaosnode: omit --node or use --node chaosnode", required)
	}
	c.omitted = unsupported
	return slices.DeleteFunc(kinds, func(kind nemesis.Kind) bool { return slices.Contains(unsupported, kind) }), nil
}
