package main

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

// clusterClient is what the client commands need of a client. Tests replace it.
type clusterClient interface {
	lease.Store
	lease.Watcher
	// Status describes the cluster as the first node that answers sees it. It does not need
	// a leader.
	Status(ctx context.Context) (client.Status, error)
	// Health describes the first node that answers. It does not need a leader.
	Health(ctx context.Context) (client.Health, error)
	// Waiters returns a page of the wait queue of a key.
	Waiters(ctx context.Context, req lease.WaitersRequest) (lease.WaitersPage, error)
	// Init creates the cluster, unless it exists.
	Init(ctx context.Context, epochFloor uint64) (lease.InitResult, error)
	// ChangeMember makes one change of the members.
	ChangeMember(ctx context.Context, change lease.MemberChange) error
	// Evict takes a lease away from its owner.
	Evict(ctx context.Context, req lease.EvictRequest) (lease.Result, error)
	// Retire removes the records of keys that nobody uses.
	Retire(ctx context.Context, req lease.RetireRequest) ([]lease.Outcome, error)
	// Backup writes a backup, and Restore takes a step of a restore.
	Backup(ctx context.Context, w io.Writer) error
	Restore(ctx context.Context, step []byte) (lease.RestoreProgress, error)
	// Settings and ChangeSettings return all settings of the cluster.
	Settings(ctx context.Context) (map[string]uint64, error)
	ChangeSettings(ctx context.Context, changes map[string]uint64) (map[string]uint64, error)
	Close() error
}

// dialFunc returns a client of the nodes at endpoints. It does not wait for a connection.
type dialFunc func(endpoints []string, options ...client.Option) (clusterClient, error)

func dialCluster(endpoints []string, options ...client.Option) (clusterClient, error) {
	quiet := client.WithLogger(slog.New(slog.DiscardHandler)) // commands report outages themselves
	client, err := client.Dial(endpoints, append([]client.Option{quiet}, options...)...)
	if invalid, ok := errors.AsType[*lease.InvalidError](err); err != nil && (!ok || invalid.Field != "endpoints") {
		return nil, &usageError{err}
	}
	if err != nil {
		return nil, usagef("--endpoints cannot be %s: %w", strings.Join(endpoints, ","), err)
	}
	return client, nil
}

// checkEndpoints returns an error if one of --endpoints is not host:port.
func (a *app) checkEndpoints() error {
	for _, endpoint := range a.endpoints {
		host, port, err := net.SplitHostPort(endpoint)
		n, fault := strconv.ParseUint(port, 10, 16)
		if err != nil || fault != nil || n == 0 || host == "" || strings.ContainsAny(host, "/ ") {
			return usagef("--endpoints has %q: it must be of the form host:port, with a port from 1 to 65535, as in 127.0.0.1:7201", endpoint)
		}
	}
	return nil
}

// defaultTimeout allows for connecting and calling at a round trip of 3 s (four of them with TLS), or
// for two commits of 6 s.
const defaultTimeout = 15 * time.Second

// within returns a context that ends after --timeout plus more.
func (a *app) within(ctx context.Context, more time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, a.timeout+more, &timeoutError{a.timeout})
}

// timeoutOr returns --timeout if it was given, or else usual.
func (a *app) timeoutOr(usual time.Duration) time.Duration {
	if a.timeoutGiven {
		return a.timeout
	}
	return usual
}

// timeoutError is the cause of a context that ended after --timeout.
type timeoutError struct{ timeout time.Duration }

func (e *timeoutError) Error() string { return "no answer within " + brief(e.timeout) }
func (e *timeoutError) Unwrap() error { return context.DeadlineExceeded }

// connect connects to the nodes at endpoints, with the certificate of the global flags.
func (a *app) connect(endpoints []string) (clusterClient, error) {
	return a.connectTo(a.clusterID, endpoints)
}

// connectTo is connect for the cluster with an ID; "" for the first that responds.
func (a *app) connectTo(clusterID string, endpoints []string) (clusterClient, error) {
	options := []client.Option{client.WithClusterID(clusterID), client.WithHedgeDelay(a.hedgeDelay)}
	if parent, ok := lookup(a.env, "TRACEPARENT"); ok { // as OpenTelemetry has it: the command is part of a trace
		options = append(options, client.WithTraceparent(func(context.Context) string { return parent }))
	}
	if a.tokenFile != "" {
		options = append(options, client.WithTokenFile(a.tokenFile))
	}
	if a.tls.Set() {
		if err := a.tls.ValidateClient("tls-", a.tokenFile != ""); err != nil {
			return nil, err
		}
		options = append(options, client.WithTLS(client.TLSFiles(a.tls)))
	}
	return a.dial(endpoints, options...)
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
	defer func() { _ = c.Close() }() // an error changes nothing about what f has done
	return f(c)
}
