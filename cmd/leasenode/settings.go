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
)

func (a *app) settingsCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "settings",
		Short: "Show and change the limits of the cluster",
		Long: `Show and change the limits that are part of the replicated state, the same on all nodes.

  max-keys            keys that there can be
  max-ttl-ms          longest ttl that is granted; also as a duration: max-ttl-ms=1h
  history-grants      grants of a key that its history keeps; request ids are known as long
  history-renewals    renewals of a key that its history keeps
  history-operations  operations that "history" without a KEY goes back
  retire-after-ms     how long the lease of a key is over before the key is retired; 0 for
                      never, else at least 1h and max-ttl-ms; also retire-after-ms=720h
  entry-version       version of the log entries; the cluster raises it by itself

What exists beyond a lower limit stays, and does not grow. A held lease keeps its TTL when
max-ttl-ms is lowered, but new and waiting acquires above the limit are rejected.`,
		Example: "  leasenode settings get\n  leasenode settings set max-keys=20000000",
		Args:    noArguments,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(&cobra.Command{
		Use: "get", Short: "Show the settings", Example: "  leasenode settings get -o json", Args: noArguments,
		RunE: a.action(func(ctx context.Context, _ []string) error {
			return a.settings(ctx, func(ctx context.Context, c clusterClient) (map[string]uint64, error) {
				settings, err := c.Settings(ctx)
				if err != nil {
					return nil, &readError{err}
				}
				return settings, nil
			})
		}),
	}, &cobra.Command{
		Use: "set NAME=VALUE...", Short: "Change settings", Example: "  leasenode settings set max-keys=20000000 max-ttl-ms=1h",
		Args: arguments{what: "NAME=VALUE", min: 1}.check,
		RunE: a.action(func(ctx context.Context, args []string) error {
			changes, err := parseSettings(args)
			if err != nil {
				return err
			}
			return a.settings(ctx, func(ctx context.Context, c clusterClient) (map[string]uint64, error) {
				return c.ChangeSettings(ctx, changes)
			})
		}),
	})
	return cmd
}

func parseSettings(args []string) (map[string]uint64, error) {
	changes := map[string]uint64{}
	for _, arg := range args {
		name, text, found := strings.Cut(arg, "=")
		value, err := strconv.ParseUint(text, 10, 64)
		if d, fault := time.ParseDuration(text); fault == nil && d > 0 && err != nil && strings.HasSuffix(name, "-ms") {
			value, err = uint64(d.Milliseconds()), nil
		}
		if !found || err != nil {
			return nil, usagef("%q is not of the form NAME=VALUE with a whole number", arg)
		}
		if _, twice := changes[name]; twice {
			return nil, usagef("%s is given twice", name)
		}
		changes[name] = value
	}
	return changes, nil
}

// settings calls do and shows the settings that it returns.
func (a *app) settings(ctx context.Context, do func(context.Context, clusterClient) (map[string]uint64, error)) error {
	return a.withCluster(func(c clusterClient) error {
		ctx, cancel := a.within(ctx, 0)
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
			columns(w, rows)
		})
	})
}
