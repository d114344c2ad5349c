package app

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
)

// An application is "exposed" if other hosts can connect to it. They could then forge the proxy's headers, among them the
// path of the database that the application opens, and the callback that starts a tenant.

var (
	errExposed = errors.New("the application listens outside loopback, so callers can bypass the proxy, " +
		"and make it open any database or start any tenant: " +
		"bind it to 127.0.0.1 or, if nobody else can reach its port, add --allow-exposed-upstream")
	errExposureUnknown = errors.New("cannot tell whether the application listens outside loopback")
)

// maxExposureChecks allows for an application that has closed its port just after a health check, to restart.
const maxExposureChecks = 3

// rejectExposure returns an error if the application may be exposed, and must not be.
// Call it after a health check.
func (a *Run) rejectExposure(ctx context.Context) error {
	if !a.config.RejectsExposure {
		return nil
	}
	for checks := 1; ; checks++ {
		reached := a.reachedAt.Load()
		if reached == nil {
			return nil // a simulated network
		}
		err := checkListener(reached.AddrPort())
		if !errors.Is(err, errExposureUnknown) {
			return err
		}
		if checks == maxExposureChecks {
			return fmt.Errorf("%w: let the proxy use netlink or read /proc/self/net/tcp or, "+
				"if nobody else can reach the application's port, add --allow-exposed-upstream", err)
		}
		if !a.AwaitHealthy(ctx) {
			return context.Cause(ctx)
		}
	}
}

// isExposed reports whether the application is known to be exposed, against the user's wishes. Call it after a health check.
func (a *Run) isExposed() bool {
	reached := a.reachedAt.Load()
	return a.config.WarnsOfExposure && reached != nil && listensOutsideLoopback(reached.AddrPort())
}

func listensOutsideLoopback(address netip.AddrPort) bool {
	return errors.Is(checkListener(address), errExposed)
}

// checkListener examines the server that has accepted a connection to address. It returns nil, errExposed, or an error
// that wraps errExposureUnknown.
func checkListener(address netip.AddrPort) error {
	if !address.Addr().IsLoopback() {
		return errExposed
	}
	all, err := bindsAllAddresses(address)
	if err != nil {
		return fmt.Errorf("%w (%w)", errExposureUnknown, err)
	}
	if all {
		return errExposed
	}
	return nil
}
