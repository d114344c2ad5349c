package tenants

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/bench/internal/sqliteapp"
)

// This file has what the phases of "bench sqlite" share: the store, and helpers that start a service and fill its
// tenants' databases. Tenants are identified by numbers. An [owner] value is the application's response to a
// request.

const (
	s3Delay = 20 * time.Millisecond
	// The writes and move phases use two tenants, whose numbers are also their sizes: tenant 1 has a database of 1
	// MB, and tenant 100 has one of 100 MB.
	smallMB, largeMB = 1, 100
	rowsPerMB        = 1_000_000 / sqliteapp.RowBytes
	// shutdownTimeout is far above the 30 s of a service manager, so that a slow shutdown is measured.
	shutdownTimeout = 2 * time.Minute
)

// store is where the proxies store their databases.
type store struct {
	name string
	url  string   // file:// or s3://
	env  []string // the variables with which a process reaches S3
	link *s3Link  // nil for a directory
}

func (s store) isS3() bool { return s.link != nil }

// requests returns how many requests S3 has received, or 0 for a directory.
func (s store) requests() float64 {
	if !s.isS3() {
		return 0
	}
	return float64(s.link.requests.Load())
}

// s3Link is a reverse proxy that counts requests, and delays each by s3Delay.
type s3Link struct {
	*httptest.Server
	requests atomic.Int64
}

func startS3Link(serverURL string) (*s3Link, error) {
	target, err := url.Parse(serverURL)
	if err != nil {
		return nil, err
	}
	proxy := newBareProxy(target.Host)
	link := &s3Link{}
	link.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		link.requests.Add(1)
		time.Sleep(s3Delay)
		proxy.ServeHTTP(w, r)
	}))
	return link, nil
}

// sqliteTrial runs one phase on an empty store.
type sqliteTrial struct {
	*trial
	store      store
	scale      sqliteScale
	litestream string
}

// figure returns the name of a figure of this trial's store.
func (t *sqliteTrial) figure(format string, args ...any) string {
	return t.store.name + ", " + fmt.Sprintf(format, args...)
}

// baseline returns the report's column for a run without --sqlite, with which this trial's store is compared.
func (t *sqliteTrial) baseline() string { return t.store.name + " baseline" }

// startService starts a service with one replica.
func (t *sqliteTrial) startService(ctx context.Context, m mode) (*service, error) {
	s, err := t.newService(m)
	if err != nil {
		return nil, err
	}
	// TMPDIR puts the local copies on the storage to measure, and they are deleted with the run.
	s.env = append(os.Environ(), "TMPDIR="+t.dir)
	s.env = append(s.env, t.store.env...)
	return s, t.startReplica(ctx, s, 0)
}

// startReplica starts proxy i. Its application is this binary, which runs package sqliteapp. Balancing is off, so
// that tenants move only when a phase moves them.
func (t *sqliteTrial) startReplica(ctx context.Context, s *service, i int) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	args := []string{"--no-balance", "--shutdown-delay", "0"}
	if s.mode == withSQLite {
		args = append(args, "--sqlite", strings.TrimPrefix(t.store.url, "file://"))
	}
	localDir := ""
	if s.mode == withLocalFiles {
		localDir = t.dir
	}
	args = append(args, "--", self, sqliteapp.Command, localDir)
	return s.startProxy(ctx, i, args...)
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

// insert adds rows to a tenant. It spreads tenants over the proxies, because a new tenant stays
// where its first request arrives.
func (s *service) insert(ctx context.Context, tenant, rows int) (owner, error) {
	addr := s.addrs[tenant%len(s.started())]
	return s.send(ctx, http.MethodPost, fmt.Sprintf("http://%s%s?rows=%d", addr, path(tenant), rows))
}

// createTenants writes one row for each of count new tenants, and returns their owners.
func (s *service) createTenants(ctx context.Context, count int) ([]owner, error) {
	owners := make([]owner, count)
	err := each(count, func(tenant int) (err error) {
		owners[tenant], err = s.insert(ctx, tenant, 1)
		return err
	})
	return owners, err
}

// createSmallAndLarge creates the tenants smallMB and largeMB in ten transactions each, and
// returns their owners.
func (s *service) createSmallAndLarge(ctx context.Context) (map[int]owner, error) {
	const transactions = 10
	owners := map[int]owner{}
	for _, size := range []int{smallMB, largeMB} {
		for range transactions {
			o, err := s.insert(ctx, size, size*rowsPerMB/transactions)
			if err != nil {
				return nil, err
			}
			owners[size] = o
		}
	}
	return owners, nil
}

// shutDown sends SIGTERM to all proxies, and waits until they have exited without an error.
func (s *service) shutDown() error {
	if err := s.proxies.Stop(shutdownTimeout); err != nil {
		return err
	}
	for _, proxy := range s.started() {
		if proxy.ExitCode() != 0 {
			return fmt.Errorf("shut down %s: %s", proxy, proxy.ExitReason())
		}
	}
	s.client.CloseIdleConnections()
	return nil
}

func millisecondsSince(began time.Time) float64 { return time.Since(began).Seconds() * 1000 }
