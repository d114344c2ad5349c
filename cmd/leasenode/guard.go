package main

import (
	"context"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/supervisor"
)

func (a *app) guardCommand() *cobra.Command {
	return &cobra.Command{
		Use:    "guard IN OUT GRACE -- COMMAND ARG...",
		Hidden: true,
		Short:  `Supervise a command for lock (internal)`,
		Long: `Run COMMAND and stop it before its lease expires. IN and OUT are the file descriptors of
pipes to the parent. For internal use by "leasenode lock" of the same version.`,
		Example: `  leasenode lock KEY -- COMMAND ARG...`,
		Args:    cobra.MinimumNArgs(4),
		RunE: a.action(func(_ context.Context, args []string) error {
			var pipes [2]uintptr
			for i := range pipes {
				fd, err := strconv.Atoi(args[i])
				if err != nil {
					return usagef("invalid file descriptor %q: %w", args[i], err)
				}
				pipes[i] = uintptr(fd)
			}
			grace, err := time.ParseDuration(args[2])
			if err != nil {
				return usagef("GRACE: %w", err)
			}
			return supervisor.Guard{In: pipes[0], Out: pipes[1], Grace: grace, Args: args[3:], Env: a.env}.Run()
		}),
	}
}
