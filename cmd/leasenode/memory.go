package main

import (
	"errors"
	"math"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/app/node"
)

// memoryLimit returns the memory limit of this process's cgroup, as read returns it, in
// bytes; 0 if there is none.
func memoryLimit(read func() (uint64, error), logger hclog.Logger) uint64 {
	limit, err := read()
	switch {
	case errors.Is(err, memlimit.ErrNoLimit), errors.Is(err, memlimit.ErrNoCgroup), errors.Is(err, memlimit.ErrCgroupsNotSupported):
		return 0
	case err != nil:
		logger.Warn("cannot read the memory limit of the cgroup; set GOMEMLIMIT if there is one", "error", err)
		return 0
	}
	return min(limit, math.MaxInt64)
}

// fitMemory has this process keep to limit, in bytes, beyond which the kernel kills it. What
// was set by hand stays: GOMEMLIMIT, and config's CallsMiB unless it is 0.
func fitMemory(env []string, config *node.Config, limit uint64, logger hclog.Logger) {
	if config.CallsMiB == 0 {
		// Collecting garbage does not free what is in use: the state needs its part, too.
		config.CallsMiB = max(1, min(node.DefaultCallsMiB, limit>>20/2))
	}
	if _, given := lookup(env, "GOMEMLIMIT"); !given {
		// The runtime does not count the pages of the state file, nor what the kernel has
		// for the process.
		debug.SetMemoryLimit(int64(limit / 10 * 9))
	}
	logger.Info("the cgroup limits the memory", "limit_mib", limit>>20, "gomemlimit_mib", debug.SetMemoryLimit(-1)>>20, "calls_mib", config.CallsMiB)
}
