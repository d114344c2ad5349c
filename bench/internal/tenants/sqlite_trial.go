package tenants

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/leasenode/leasenode/bench/internal/sqliteapp"
)

// This file has what the phases of "bench sqlite" share: the store, and helpers that start and stop proxies. Tenants
// are identified by numbers.

const (
	// The writes and move phases compare databases of these sizes.
	smallMB, largeMB = 1, 100
	// shutdownTimeout is far above the 30 s of a service manager, so that a slow shutdown is measured.
	shutdownTimeout = 2 * time.Minute
)

// store is where the proxies store their databases.
type store struct {
	name string
	url  string   // a directory, or s3://
	env  []string // the variables with which a process reaches S3
	link *s3Link  // nil for a directory
}

func (s store) isS3() bool { return s.link != nil }

// requests returns how many requests S3 has received, except for reads of the manifest, or 0 for a directory.
func (s store) requests() float64 {
	if !s.isS3() {
		return 0
	}
	return float64(s.link.requests.Load())
}

// sqliteTrial runs one phase on an empty store.
type sqliteTrial struct {
	*trial
	store store
	scale sqliteScale
}

// figure returns the name of a figure of this trial's store.
func (t *sqliteTrial) figure(format string, args ...any) string {
	return t.store.name + ", " + fmt.Sprintf(format, args...)
}

// baseline returns the report's column for a run without --sqlite, with which this trial's store is compared.
func (t *sqliteTrial) baseline() string { return t.store.name + " baseline" }

// location returns the value of --sqlite. Services cannot share a store.
func (t *sqliteTrial) location(s *service) string { return t.store.url + "/" + string(s.mode) }

// newService allocates a service whose proxies get additional flags.
func (t *sqliteTrial) newService(m mode, flags ...string) (*service, error) {
	s, err := t.trial.newService(m)
	if err != nil {
		return nil, err
	}
	s.flags = flags
	// TMPDIR puts the local copies on the storage to measure, and they are deleted with the run.
	s.env = append(os.Environ(), "TMPDIR="+t.dir)
	s.env = append(s.env, t.store.env...)
	return s, nil
}

// startService starts a service with one replica.
func (t *sqliteTrial) startService(ctx context.Context, m mode, flags ...string) (*service, error) {
	s, err := t.newService(m, flags...)
	if err != nil {
		return nil, err
	}
	return s, t.startReplica(ctx, s, 0)
}

// startReplica starts proxy i. Its application is this binary, which runs package sqliteapp. Balancing is off by
// default, so that tenants move only when a phase moves them.
func (t *sqliteTrial) startReplica(ctx context.Context, s *service, i int) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	args := []string{"--no-balance", "--shutdown-delay", "0"}
	localDir := ""
	switch s.mode {
	case withSQLite:
		args = append(args, "--sqlite", t.location(s))
	case withSQLiteCallbacks:
		args = append(args, "--sqlite", t.location(s), "--callback", sqliteapp.CallbackPath)
	case withAlarms:
		args = append(args, "--sqlite", t.location(s), "--alarm", sqliteapp.AlarmPath)
	case withLocalFiles:
		localDir = t.dir
	}
	return s.startProxy(ctx, i, slices.Concat(args, s.flags, []string{"--", self, sqliteapp.Command, localDir})...)
}

// growTo adds replicas to a service that has one.
func (t *sqliteTrial) growTo(ctx context.Context, s *service, count int) error {
	for i := 1; i < count; i++ {
		if err := t.startReplica(ctx, s, i); err != nil {
			return err
		}
	}
	return nil
}

// shutDown stops all proxies at the same time.
func (s *service) shutDown() error {
	defer s.client.CloseIdleConnections()
	return each(len(s.started()), s.stopProxy)
}

// stopProxy sends SIGTERM to proxy i, waits until it has exited without an error, and frees its slot.
func (s *service) stopProxy(i int) error {
	proxy := s.proxies[i]
	if err := proxy.Stop(shutdownTimeout); err != nil {
		return err
	}
	if proxy.ExitCode() != 0 {
		return fmt.Errorf("shut down %s: %s", proxy, proxy.ExitReason())
	}
	s.proxies[i] = nil
	return nil
}

func millisecondsSince(began time.Time) float64 { return time.Since(began).Seconds() * 1000 }
