package main

import (
	"errors"
	"math"
	"runtime/debug"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/node"
)

// memoryLimit returns the cgroup memory limit in bytes, or 0 if there is none.
func memoryLimit(read func() (uint64, error), logger hclog.Logger) uint64 {
	limit, err := read()
	switch {
	case errors.Is(err, memlimit.ErrNoLimit),
		errors.Is(err, memlimit.ErrNoCgroup),
		errors.Is(err, memlimit.ErrCgroupsNotSupported):
		return 0
	case err != nil:
		logger.Warn("failed to read cgroup memory limit; set GOMEMLIMIT manually", "error", err)
		return 0
	}
	return min(limit, math.MaxInt64)
}

// fitMemory configures a node to stay below limit bytes. It sets config.CallsMiB, the memory for requests in
// flight, and the Go runtime's memory limit, unless the user has chosen them.
func fitMemory(env []string, config *node.Config, limit uint64, logger hclog.Logger) {
	limitMiB := limit >> 20
	if config.CallsMiB == 0 {
		// Leave half for the state: garbage collection cannot free live requests.
		config.CallsMiB = max(1, min(node.DefaultCallsMiB, limitMiB/2))
	}
	if _, given := lookupEnv(env, "GOMEMLIMIT"); !given {
		// Leave headroom for the mapped state file and kernel memory, which the runtime does not
		// count.
		debug.SetMemoryLimit(int64(limit / 10 * 9))
	}
	goLimitMiB := debug.SetMemoryLimit(-1) >> 20 // a negative argument only reads the limit
	logger.Info("detected cgroup memory limit",
		"limit_mib", limitMiB, "gomemlimit_mib", goLimitMiB, "calls_mib", config.CallsMiB)
}
