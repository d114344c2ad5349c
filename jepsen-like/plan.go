package main

import (
	"slices"

	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
)

// plan sets c.schedule, c.node and c.omitted from c.faults, the words of --faults. Each word is the name of one kind
// of fault, of a group such as "process", or "all".
//
// Some faults need chaosnode, a test build of leasenode. "--faults clock-fast" therefore selects it, whereas
// "--faults all" runs leasenode, and lists clock-fast as omitted.
func (c *runConfig) plan() error {
	words := c.faults
	if c.hasApplication() && c.hasFaultWord(string(nemesis.Partition)) {
		words = append(slices.Clone(words), string(nemesis.PartitionOwner))
	}
	if len(words) == 0 {
		return usagef("--faults is empty (unset variable?): list the faults, or use none")
	}
	kinds, err := nemesis.Parse(words)
	if err != nil {
		return usagef("--faults: %v", err)
	}
	for _, name := range c.faults {
		if !c.store.Allows(nemesis.Kind(name)) {
			return usagef("--faults: %s requires a --store that supports it", name)
		}
	}

	kinds = slices.DeleteFunc(kinds, c.isIrrelevant)
	if slices.ContainsFunc(kinds, isPause) && !cluster.CanPause {
		return usagef("this platform cannot pause processes: select other faults with --faults")
	}

	c.powerCuts = slices.ContainsFunc(kinds, nemesis.CutsPower)
	if err := cluster.CheckPowerCuts(); c.powerCuts && err != nil {
		return usagef("--faults: %v", err)
	}

	byBinary := c.splitByBinary(kinds)
	c.node = c.chooseNode(byBinary)
	if c.node != chaosNode {
		if len(byBinary.required) > 0 {
			return usagef("faults %v require chaosnode: omit --node or use --node chaosnode", byBinary.required)
		}
		kinds = byBinary.anyBinary
		c.omitted = byBinary.optional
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

// hasFaultWord reports whether --faults contains word.
func (c *runConfig) hasFaultWord(word string) bool { return slices.Contains(c.faults, word) }

// isIrrelevant reports whether to drop a fault silently, because this run has nothing to inject it into. For example,
// the group "owner" needs an application, which is a user's service or workload command. Without one:
//
//	--faults all         drops the faults of that group
//	--faults owner       keeps kill-owner, so that [settings.resolve] reports the mistake
//	--faults kill-owner  does the same: a fault that is selected by name is never dropped
func (c *runConfig) isIrrelevant(kind nemesis.Kind) bool {
	if c.hasFaultWord(string(kind)) {
		return false
	}
	lacksStore := !c.store.Allows(kind)
	lacksService := needsService(kind) && !c.hasService()
	lacksApplication := nemesis.GroupOf(kind) == nemesis.Owner && !c.hasApplication()
	return lacksStore || lacksService || (lacksApplication && c.hasFaultWord("all"))
}

func isPause(kind nemesis.Kind) bool { return nemesis.GroupOf(kind) == nemesis.Pause }

// needsService reports whether a fault applies only to the replicas of a service.
func needsService(k nemesis.Kind) bool {
	switch k {
	case nemesis.RollingRestart, nemesis.Scale, nemesis.PartitionReplicas, nemesis.KillReplicas,
		nemesis.LoseCluster, nemesis.LosePeer, nemesis.LoseStore:
		return true
	default:
		return false
	}
}

// needsChaosnode reports whether a fault needs the node binary with an injectable clock and disk.
func needsChaosnode(kind nemesis.Kind) bool {
	effect := nemesis.EffectOf(kind)
	return effect == nemesis.Clock || effect == nemesis.Disk || kind == nemesis.KillSnapshot
}

// faultsByBinary splits faults by the node binary that they need.
type faultsByBinary struct {
	anyBinary []nemesis.Kind
	// These need chaosnode. With leasenode, a required fault is an error, and an optional one is omitted.
	required, optional []nemesis.Kind
}

func (c *runConfig) splitByBinary(kinds []nemesis.Kind) faultsByBinary {
	var split faultsByBinary
	for _, kind := range kinds {
		switch {
		case !needsChaosnode(kind):
			split.anyBinary = append(split.anyBinary, kind)
		case c.isRequired(kind):
			split.required = append(split.required, kind)
		default:
			split.optional = append(split.optional, kind)
		}
	}
	return split
}

// isRequired reports whether the user has asked for a fault, by its name or its group's. The group "process" is an
// exception: most of its faults work with leasenode, so selecting that group does not require chaosnode.
func (c *runConfig) isRequired(kind nemesis.Kind) bool {
	group := nemesis.GroupOf(kind)
	return c.hasFaultWord(string(kind)) || (group != nemesis.Process && c.hasFaultWord(string(group)))
}

// chooseNode returns the node binary: that of --node, or else leasenode if it is sufficient.
func (c *runConfig) chooseNode(byBinary faultsByBinary) string {
	switch {
	case c.node != "":
		return c.node
	case len(byBinary.required) > 0, c.broken != "":
		return chaosNode
	default:
		return realNode
	}
}
