package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/address"
	"github.com/leasenode/leasenode/internal/base/smallfile"
	"github.com/leasenode/leasenode/lease"
)

// This file turns the global flags, such as --endpoints, --timeout and --tls-cert, into a client of the cluster.

// clusterClient is the subset of [client.Client] that commands use. Tests replace it.
type clusterClient interface {
	lease.Store
	lease.Watcher
	// Status returns the first responding node's view of the cluster. It needs no leader.
	Status(ctx context.Context) (client.Status, error)
	// Health returns the health of the first responding node. It needs no leader.
	Health(ctx context.Context) (client.Health, error)
	// Waiters returns a page of the wait queue of a key.
	Waiters(ctx context.Context, req lease.WaitersRequest) (lease.WaitersPage, error)
	// Sessions returns a page of the unexpired sessions.
	Sessions(ctx context.Context, req lease.SessionsRequest) (lease.SessionsPage, error)
	// Init creates the cluster, unless it exists.
	Init(ctx context.Context, req lease.InitRequest) (lease.InitResult, error)
	// ChangeMember applies one membership change.
	ChangeMember(ctx context.Context, change lease.MemberChange) error
	// Evict revokes a lease.
	Evict(ctx context.Context, req lease.EvictRequest) (lease.Result, error)
	// Retire removes unused keys.
	Retire(ctx context.Context, req lease.RetireRequest) ([]lease.Outcome, error)
	// Backup writes a backup. Restore applies one step of a restore.
	Backup(ctx context.Context, w io.Writer) error
	Restore(ctx context.Context, step []byte) (lease.RestoreProgress, error)
	// Settings and ChangeSettings return all settings of the cluster.
	Settings(ctx context.Context) (map[string]uint64, error)
	ChangeSettings(ctx context.Context, changes map[string]uint64) (map[string]uint64, error)
	Close() error
}

// dialFunc returns a client of the nodes at endpoints. It does not wait for a connection.
type dialFunc func(endpoints []string, options ...client.Option) (clusterClient, error)

// dialCluster is the dialFunc that is used outside tests.
func dialCluster(endpoints []string, options ...client.Option) (clusterClient, error) {
	client, err := client.Dial(endpoints, options...)
	if invalid, ok := errors.AsType[*lease.InvalidError](err); ok && invalid.Field == "endpoints" {
		return nil, usagef("invalid --endpoints %s: %w", address.Redact(strings.Join(endpoints, ",")), err)
	}
	if err != nil {
		return nil, &usageError{err}
	}
	return client, nil
}

// checkEndpoints returns an error unless --endpoints is a list of addresses.
func (a *app) checkEndpoints() error {
	_, err := a.endpointAddresses()
	return err
}

// endpointAddresses returns --endpoints as host:port.
func (a *app) endpointAddresses() ([]string, error) {
	if len(a.endpoints) == 0 {
		return nil, usagef("invalid --endpoints: the list is empty: provide at least one host:port")
	}
	scheme := "http"
	if a.tls.Set() {
		scheme = "https"
	}
	var addrs []string
	for _, endpoint := range a.endpoints {
		addr, err := address.Endpoint(endpoint, scheme)
		if err != nil {
			return nil, usagef("invalid --endpoints %q: must be %v", address.Redact(endpoint), err)
		}
		if strings.HasPrefix(addr, ":") {
			return nil, usagef("invalid --endpoints %q: must be host:port, but has no host (unset variable?)", endpoint)
		}
		addrs = append(addrs, addr)
	}
	return addrs, nil
}

// defaultTimeout is the default of --timeout. It allows for a very slow cluster: connecting with TLS and sending a
// request takes four round trips, which is 12 s at 3 s each. On an open connection, it is enough for two Raft commits
// of 6 s each.
const defaultTimeout = 15 * time.Second

// withTimeout returns a context that expires after --timeout.
func (a *app) withTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	return a.withTimeoutPlus(ctx, 0)
}

// withTimeoutPlus returns a context that expires after --timeout plus extra.
func (a *app) withTimeoutPlus(ctx context.Context, extra time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, a.timeout+extra, &timeoutError{a.timeout})
}

// timeoutOr returns --timeout if it is set, and fallback otherwise.
func (a *app) timeoutOr(fallback time.Duration) time.Duration {
	if a.timeoutGiven {
		return a.timeout
	}
	return fallback
}

// waitsForCluster reports whether cmd keeps retrying if no cluster is running at --endpoints. Most commands fail
// at once, unless a flag shows that the user wants to wait.
//
// "leasenode lock" waits even if this returns false. Each call then fails at once, so the user can be told what is
// wrong, and the holder retries it.
func waitsForCluster(cmd *cobra.Command) bool {
	flags := cmd.Flags()
	wait, _ := flags.GetDuration("wait") // zero if cmd has no such flag
	askedToWait := wait > 0 || flags.Changed("timeout")
	alwaysWaits := slices.Contains([]string{"dev", "init", "proxy", "watch"}, cmd.Name())
	return askedToWait || alwaysWaits
}

// timeoutError is the context cause when --timeout expires.
type timeoutError struct{ timeout time.Duration }

func (e *timeoutError) Error() string { return "timed out after " + exactDuration(e.timeout) }
func (e *timeoutError) Unwrap() error { return context.DeadlineExceeded }

// connect returns a client for endpoints, configured by the global flags.
func (a *app) connect(endpoints []string) (clusterClient, error) {
	// Commands report outages themselves, so only the client's errors are logged, such as a failed TLS reload.
	errorLog := hclog.New(&hclog.LoggerOptions{Level: hclog.Error, Output: a.diagnosticOutput(), JSONFormat: a.logsJSON})
	options := []client.Option{
		client.WithClusterID(a.clusterID),
		client.WithHedgeDelay(a.hedgeDelay),
		client.WithLogger(slog.New(logHandler{errorLog})),
	}
	if parent, ok := lookupEnv(a.env, "TRACEPARENT"); ok { // OpenTelemetry's convention for joining a trace
		options = append(options, client.WithTraceparent(func(context.Context) string { return parent }))
	}
	if a.failFast {
		options = append(options, client.WithFailFast())
	}
	a.credentialsOnce.Do(func() { a.credentials, a.credentialsErr = a.credentialOptions() })
	if a.credentialsErr != nil {
		return nil, a.credentialsErr
	}
	return a.dial(endpoints, append(options, a.credentials...)...)
}

// credentialOptions returns the options for --token-file and the TLS flags.
func (a *app) credentialOptions() (options []client.Option, _ error) {
	if a.tokenFile != "" {
		options = append(options, client.WithTokenFile(a.tokenFile))
	}
	if a.tls.Set() {
		if err := a.tls.ValidateClient("tls-", a.tokenFile != ""); err != nil {
			return nil, err
		}
		// A client would wait for an unreadable file to appear, which looks like an outage.
		if a.tokenFile != "" && !smallfile.IsStream(a.tokenFile) {
			if _, err := smallfile.ReadToken(a.tokenFile); err != nil {
				return nil, fmt.Errorf("load client token: %w", err)
			}
		}
		options = append(options, client.WithTLS(client.TLSFiles(a.tls)))
	}
	return options, nil
}

// withCluster calls f with a client of --endpoints.
func (a *app) withCluster(f func(clusterClient) error) error {
	if err := a.checkEndpoints(); err != nil {
		return err
	}
	c, err := a.connect(a.endpoints)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close() }() // does not affect the result
	return f(c)
}
