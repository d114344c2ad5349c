package main

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/fsm"
)

func (a *app) settingsCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "settings",
		Short: "Manage cluster settings",
		Long: `Manage cluster settings, which are replicated to all nodes.

  max-keys            maximum number of keys; above 75% of it, the keys that
                      have been free longest are retired
  max-sessions        maximum number of unexpired sessions
  max-ttl-ms          maximum TTL
  history-grants      grants, and their request IDs, retained per key
  history-renewals    renewals retained per key
  history-operations  operations retained in the cluster-wide history
  retire-after-ms     retire keys that have been free this long; 0 disables,
                      otherwise at least 1m
  entry-version       log entry version, raised automatically

Settings in milliseconds also accept durations, such as max-ttl-ms=1h.

Lowering a limit does not remove existing data. A held lease keeps its TTL when max-ttl-ms
is lowered, but new and waiting acquires above the limit are rejected.`,
		Example: "  leasenode settings get\n  leasenode settings set max-keys=5000000",
		Args:    noArguments,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(a.settingsGetCommand(), a.settingsSetCommand())
	return cmd
}

func (a *app) settingsGetCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "get",
		Short:   "Show the settings",
		Example: "  leasenode settings get -o json",
		Args:    noArguments,
		RunE: a.action(func(ctx context.Context, _ []string) error {
			return a.settings(ctx, func(ctx context.Context, c clusterClient) (map[string]uint64, error) {
				settings, err := c.Settings(ctx)
				if err != nil {
					return nil, &readError{err}
				}
				return settings, nil
			})
		}),
	}
}

func (a *app) settingsSetCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "set NAME=VALUE...",
		Short:   "Change settings",
		Example: "  leasenode settings set max-keys=5000000 max-ttl-ms=1h",
		Args:    arguments{what: "NAME=VALUE", min: 1}.check,
		RunE: a.action(func(ctx context.Context, args []string) error {
			changes, err := parseSettings(args)
			if err != nil {
				return err
			}
			return a.settings(ctx, func(ctx context.Context, c clusterClient) (map[string]uint64, error) {
				return c.ChangeSettings(ctx, changes)
			})
		}),
	}
}

// parseSettings parses NAME=VALUE arguments.
func parseSettings(args []string) (map[string]uint64, error) {
	changes := map[string]uint64{}
	for _, arg := range args {
		name, text, found := strings.Cut(arg, "=")
		value, err := parseSettingValue(name, text)
		// The cluster may run a newer version, with settings that this binary does not know. So an unknown name is
		// rejected here only if its value is invalid too, as in max-ttl=1h for max-ttl-ms=1h.
		isKnown := fsm.SettingVersion(name) != 0
		if err != nil && !isKnown {
			names := slices.Sorted(maps.Keys(fsm.Settings{}.ByName()))
			similar := slices.DeleteFunc(names, func(known string) bool { return !isSimilar(name, known) })
			return nil, &usageError{didYouMean(fmt.Errorf("unknown setting %q", name), similar)}
		}
		if !found || err != nil {
			return nil, usagef("invalid setting %q: must be NAME=VALUE with a non-negative integer value", arg)
		}
		if _, twice := changes[name]; twice {
			return nil, usagef("duplicate setting %s", name)
		}
		changes[name] = value
	}
	return changes, nil
}

// parseSettingValue parses an integer or, for a setting in milliseconds, a positive duration.
func parseSettingValue(name, text string) (uint64, error) {
	value, err := strconv.ParseUint(text, 10, 64)
	if err != nil && strings.HasSuffix(name, "-ms") {
		if d, err := time.ParseDuration(text); err == nil && d > 0 {
			return uint64(d.Milliseconds()), nil
		}
	}
	return value, err
}

// settings calls do and shows the settings that it returns.
func (a *app) settings(ctx context.Context, do func(context.Context, clusterClient) (map[string]uint64, error)) error {
	return a.withCluster(func(c clusterClient) error {
		ctx, cancel := a.withTimeout(ctx)
		defer cancel()
		settings, err := do(ctx, c)
		if err != nil {
			return err
		}
		return a.show(settings, func(w io.Writer) {
			rows := [][]string{{"SETTING", "VALUE"}}
			for _, name := range slices.Sorted(maps.Keys(settings)) {
				rows = append(rows, []string{name, fmt.Sprint(settings[name])})
			}
			writeColumns(w, rows)
		})
	})
}
