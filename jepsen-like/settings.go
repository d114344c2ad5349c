package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/leasenode/leasenode/internal/base/address"
	"github.com/leasenode/leasenode/internal/base/setting"
	"github.com/leasenode/leasenode/jepsen-like/internal/nemesis"
	"github.com/leasenode/leasenode/jepsen-like/internal/service"
)

// A run tests the cluster with built-in clients and holders. It can also test a user's "application": either an HTTP
// "service", or a workload command that replaces the holders. "Owner faults" strike that application. A "chaosnode" is
// a node that supports additional faults and injected bugs.

// settings holds the command's flags as they were given. The help texts in define explain each. resolve turns
// them into a [runConfig].
type settings struct {
	nodes     int
	time      time.Duration
	faults    []string
	seed      uint64
	intensity float64
	out       string

	clients, holders, keys int

	command []string // starts a replica of the user's service; nil if there is no service
	api     service.API
	store   service.DataStore

	workloadCommand string

	node      string
	leasenode string
	chaosnode string
	oldBinary string
	broken    string
	recovery  time.Duration
	pause     time.Duration

	checkDir string
}

// Values of --node.
const (
	realNode  = "leasenode"
	chaosNode = "chaosnode"
)

const (
	maxNodes   = 9
	maxClients = 200
	maxHolders = 50
	maxKeys    = 1000
)

func (s *settings) define(flags *pflag.FlagSet) {
	flags.StringVar(&s.api.Append, "append", "",
		"request that appends to a key: 'METHOD /PATH [BODY]', with {key} and {value}; BODY defaults to {value}")
	flags.StringVar(&s.api.Read, "read", "", "request whose response has each of a key's values once, in any format")
	flags.StringArrayVar(&s.api.Headers, "header", nil, "'NAME: VALUE' to send with both requests; repeatable")
	flags.StringVar(&s.api.Adapter, "adapter", "",
		"instead of --append and --read, a command that serves POST and GET /REPLICA/KEY on $PORT, split on spaces")
	flags.StringVar((*string)(&s.store), "store", "",
		"where the service stores its data, to inject faults there: dir for {dir}, or the http:// URL of an S3 server")

	flags.IntVar(&s.nodes, "nodes", 3, "number of nodes: 1, 3, 5, 7 or 9")
	flags.DurationVar(&s.time, "time", defaultTime,
		"duration of the run, or 85s for a service; slow recoveries and owner faults extend it")
	flags.Var(address.NewListFlag(&s.faults, "all"), "faults",
		"faults or groups to inject, or all or none; owner for your own program")
	flags.Uint64Var(&s.seed, "seed", 0, "seed for faults and operations (default: random)")
	flags.Float64Var(&s.intensity, "intensity", 1.5, "average number of concurrent faults")
	flags.StringVar(&s.out, "out", "", "output directory; must be empty or not exist (default: a temporary directory)")

	flags.IntVar(&s.clients, "clients", 5, "number of clients that send random operations")
	flags.DurationVar(&s.pause, "pause", 50*time.Millisecond,
		"mean delay between a client's operations, or 400ms for a service's clients")
	flags.IntVar(&s.holders, "holders", 3, "number of built-in holders, or of instances of --workload-command")
	flags.IntVar(&s.keys, "keys", 4, "number of keys that clients contend for at a time, or 16 for a service")
	flags.StringVar(&s.workloadCommand, "workload-command", "",
		"shell command to run instead of the built-in holders; see docs/guides/chaos-testing.md")

	flags.StringVar(&s.node, "node", "",
		"node binary: leasenode or chaosnode (default: leasenode, unless --faults or --broken requires chaosnode)")
	flags.StringVar(&s.leasenode, "leasenode", "",
		"path to the leasenode binary (default: the one next to this program; "+
			"otherwise built from source in a clone, or found in PATH)")
	flags.StringVar(&s.chaosnode, "chaosnode", "",
		"path to the leasenode-chaos binary that runs chaosnodes (default: this program)")
	flags.StringVar(&s.oldBinary, "old-binary", "",
		"path to an older node binary, to test upgrades: all nodes bootstrap with it, "+
			"all but n1 switch versions at each restart, and each version must install a snapshot of the other")
	flags.StringVar(&s.broken, "broken", "",
		"inject a bug into the nodes, to test the checkers: "+strings.Join(brokenNames(), ", "))

	flags.DurationVar(&s.recovery, "recovery", 20*time.Second,
		"time within which every node must serve requests after faults heal, and a workload must start; "+
			"also how long a partitioned former leader must stay silent")
	flags.StringVar(&s.checkDir, "check", "", "check the saved run in this directory")
	flags.VisitAll(func(f *pflag.Flag) { f.Value = setting.Decimal(f.Value) })
}

// runConfig is the validated configuration of a run.
type runConfig struct {
	settings
	schedule     nemesis.Schedule
	omitted      []nemesis.Kind // faults that the node binary does not support
	powerCuts    bool           // a fault cuts the power
	serviceKeys  int            // --keys for the clients of a service
	servicePause time.Duration  // --pause for the clients of a service
	binary       string         // of the nodes
	rerun        string         // command that repeats the run
}

// resolve validates the settings and applies defaults.
func (s settings) resolve(flags *pflag.FlagSet) (runConfig, error) {
	c := runConfig{settings: s}
	if c.seed == 0 {
		c.seed = uint64(time.Now().UnixNano() % 1_000_000) // short enough to type
	}
	if c.hasService() {
		c.applyServiceDefaults(flags)
	}
	if c.hasApplication() && !flags.Changed("faults") {
		c.faults = []string{string(nemesis.Owner)}
	}

	if err := c.validate(flags); err != nil {
		return c, err
	}
	if err := c.plan(); err != nil {
		return c, err
	}

	// The schedule's Takeovers are its owner faults, which need a user's program as their target.
	lacksApplication := len(c.schedule.Takeovers) > 0 && !c.hasApplication()
	lacksService := !c.hasService() && slices.ContainsFunc(c.schedule.Takeovers, needsService)
	if lacksApplication || lacksService {
		return c, usagef("faults %v require a service, or for *-owner, --workload-command", c.schedule.Takeovers)
	}
	if c.out == "" {
		c.out = filepath.Join(os.TempDir(),
			fmt.Sprintf("leasenode-chaos-%d-%s", c.seed, time.Now().Format("20060102-150405")))
	}
	out, err := filepath.Abs(c.out)
	c.out = out
	return c, err
}

// applyServiceDefaults sets the defaults that differ for a service. Its replicas take the place of the holders.
// The cluster's own clients still run with c.keys and c.pause, so the service's clients have separate fields.
func (c *runConfig) applyServiceDefaults(flags *pflag.FlagSet) {
	c.holders = 0
	if !flags.Changed("time") {
		c.time = defaultServiceTime
	}
	c.serviceKeys = defaultServiceKeys
	if flags.Changed("keys") {
		c.serviceKeys = c.keys
	}
	c.servicePause = defaultServicePause
	if flags.Changed("pause") {
		c.servicePause = c.pause
	}
}

// hasService reports whether the run tests a user's HTTP service.
func (c *runConfig) hasService() bool { return c.command != nil }

// hasWorkload reports whether the run tests a user's workload command.
func (c *runConfig) hasWorkload() bool { return c.workloadCommand != "" }

// hasApplication reports whether the run tests a user's program: a service or a workload command.
func (c *runConfig) hasApplication() bool { return c.hasService() || c.hasWorkload() }

func (c *runConfig) validate(flags *pflag.FlagSet) error {
	if err := c.validateNumbers(); err != nil {
		return err
	}
	switch {
	case c.hasService() && c.api.Validate() != nil:
		return usagef("%v", c.api.Validate())
	case c.store.Validate() != nil:
		return usagef("%v", c.store.Validate())
	case c.hasService() && (c.hasWorkload() || flags.Changed("holders")):
		return usagef("a service replaces --holders and --workload-command")
	case !c.hasService() && slices.ContainsFunc([]string{"append", "read", "header", "adapter", "store"}, flags.Changed):
		return usagef("missing the command that starts a replica: add -- COMMAND ARG...")
	case c.nodes%2 == 0:
		return usagef("--nodes is %d: it must be odd; an even number adds no fault tolerance", c.nodes)
	case c.time < time.Second:
		return usagef("--time is %v: it must be at least 1s", c.time)
	case c.pause < time.Millisecond:
		return usagef("--pause is %v: it must be at least 1ms", c.pause)
	case c.intensity <= 0 || c.intensity > 20:
		return usagef("--intensity is %v: it must be more than 0 and at most 20", c.intensity)
	case c.recovery < time.Second:
		return usagef("--recovery is %v: it must be at least 1s", c.recovery)
	case !slices.Contains([]string{"", realNode, chaosNode}, c.node):
		return usagef("--node is %q: it must be leasenode or chaosnode", c.node)
	case c.broken != "" && !slices.Contains(brokenNames(), c.broken):
		return usagef("--broken is %q: it must be one of %s", c.broken, strings.Join(brokenNames(), ", "))
	case c.broken != "" && c.node == realNode:
		return usagef("--broken requires --node chaosnode")
	case c.oldBinary != "" && c.nodes == 1:
		return usagef("--old-binary requires at least three --nodes, because n1 keeps the old version")
	case c.hasWorkload() && c.holders < 2:
		return usagef("--workload-command requires at least two --holders, so that one can take over")
	}
	return nil
}

// validateNumbers checks the ranges of the integer flags.
func (c *runConfig) validateNumbers() error {
	for _, bound := range []struct {
		name         string
		value        int
		lower, upper int
	}{
		{"nodes", c.nodes, 1, maxNodes},
		{"clients", c.clients, 0, maxClients},
		{"holders", c.holders, 0, maxHolders},
		{"keys", c.keys, 1, maxKeys},
	} {
		if bound.value < bound.lower || bound.value > bound.upper {
			return usagef("--%s is %d: it must be %d to %d", bound.name, bound.value, bound.lower, bound.upper)
		}
	}
	return nil
}

// createRunDir creates dir, which must be empty if it exists.
func createRunDir(dir string) error {
	entries, err := os.ReadDir(dir)
	if err == nil && len(entries) > 0 {
		return usagef("--out: directory %s is not empty", dir)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return usagef("--out: %v", err)
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return usagef("--out: %v", err)
	}
	return nil
}

// faultHelp lists the faults for the help.
func faultHelp() string {
	var text strings.Builder
	var group nemesis.Group
	for _, about := range nemesis.Kinds() {
		if about.Group != group {
			group = about.Group
			fmt.Fprintf(&text, "\n  %s\n", group)
		}
		note := ""
		if about.Explicit {
			note = " (only if named)"
		} else if needsChaosnode(about.Kind) {
			note = " *"
		}
		fmt.Fprintf(&text, "    %-18s %s%s\n", about.Kind, about.Text, note)
	}
	return text.String()
}
