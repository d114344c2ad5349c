package main

import (
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// plan generates the schedule, and selects the node binary.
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

	kinds = slices.DeleteFunc(kinds, func(k nemesis.Kind) bool { return !c.store.Allows(k) })
	if c.command == nil {
		kinds = slices.DeleteFunc(kinds, func(k nemesis.Kind) bool {
			return needsService(k) && !slices.Contains(c.faults, string(k))
		})
	}
	if !c.hasApplication() && slices.Contains(c.faults, "all") {
		kinds = nemesis.Possible(kinds, nemesis.Owner)
	}

	c.chooseNode(kinds)
	kinds, err = c.possible(kinds)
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

// unsupported returns the faults that cannot be injected into an unmodified leasenode.
func unsupported(kinds []nemesis.Kind) []nemesis.Kind {
	return slices.DeleteFunc(slices.Clone(kinds), func(kind nemesis.Kind) bool {
		switch nemesis.EffectOf(kind) {
		case nemesis.Clock, nemesis.Disk:
			return false
		default:
			return kind != nemesis.KillSnapshot
		}
	})
}

// requiredKinds returns the requested faults that need chaosnode. Faults selected only through
// "all" or the process group are optional.
func (c *runConfig) requiredKinds(kinds []nemesis.Kind) []nemesis.Kind {
	if slices.Contains(c.faults, "all") {
		return nil
	}
	return slices.DeleteFunc(unsupported(kinds), func(kind nemesis.Kind) bool {
		group := string(nemesis.GroupOf(kind))
		viaProcessGroup := group == string(nemesis.Process) && slices.Contains(c.faults, group)
		named := slices.Contains(c.faults, string(kind))
		return viaProcessGroup && !named
	})
}

// possible drops the optional faults that the node binary does not support. It fails for a required
// one.
func (c *runConfig) possible(kinds []nemesis.Kind) ([]nemesis.Kind, error) {
	needsPause := len(nemesis.Possible(kinds, nemesis.Pause)) < len(kinds)
	if needsPause && !cluster.CanPause {
		return nil, usagef("this platform cannot pause processes: select other faults with --faults")
	}
	cannot := unsupported(kinds)
	if c.node == chaosNode || len(cannot) == 0 {
		return kinds, nil
	}
	if required := c.requiredKinds(kinds); len(required) > 0 {
		return nil, usagef("faults %v require chaosnode: omit --node or use --node chaosnode", required)
	}
	c.omitted = cannot
	return slices.DeleteFunc(kinds, func(kind nemesis.Kind) bool { return slices.Contains(cannot, kind) }), nil
}
