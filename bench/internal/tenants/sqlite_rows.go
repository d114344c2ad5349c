package tenants

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/bench/internal/sqliteapp"
)

// This file has the helpers with which "bench sqlite" writes and reads rows. They check each response for all rows
// that were acknowledged before its request was sent.

var errLostRows = errors.New("acknowledged rows are lost")

// ledger has the number of acknowledged rows of each tenant. It is safe for concurrent use.
type ledger struct {
	mu   sync.Mutex
	rows map[int]int
}

func (l *ledger) of(tenant int) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.rows[tenant]
}

// acknowledge records that a tenant has at least that many rows.
func (l *ledger) acknowledge(tenant, rows int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.rows == nil {
		l.rows = map[int]int{}
	}
	l.rows[tenant] = max(l.rows[tenant], rows)
}

// checkRows returns errLostRows if the response has fewer rows than it should. It can have more, because of
// concurrent writes, or of one that failed after its commit.
func (o owner) checkRows(want int) error {
	if o.rows < want {
		return fmt.Errorf("%w: a response has %d, want at least %d", errLostRows, o.rows, want)
	}
	return nil
}

// query is a request to sqliteapp. By default, it reads the last row.
type query struct {
	proxy, tenant int
	insert        int  // a number of rows to add
	rewrite       int  // a number of rows to change before that
	tables        int  // a number of tables to have before that
	movesAlarm    bool // with the insert, to a time that never comes
	scan          bool // reads all rows
}

func (s *service) query(ctx context.Context, q query) (owner, error) {
	method, url := http.MethodGet, "http://"+s.addrs[q.proxy]+path(q.tenant)
	switch {
	case q.insert > 0:
		method, url = http.MethodPost, fmt.Sprint(url, "?rows=", q.insert, "&rewrite=", q.rewrite, "&tables=", q.tables)
		if q.movesAlarm {
			url += fmt.Sprint("&move=", time.Now().Add(farAlarm).UnixMilli())
		}
	case q.scan:
		url += "?scan"
	}

	want := s.acknowledged.of(q.tenant) + q.insert
	o, err := s.send(ctx, method, url)
	if err != nil || s.mode == withoutState {
		return o, err
	}
	s.acknowledged.acknowledge(q.tenant, o.rows)
	return o, o.checkRows(want)
}

// insert adds rows to a tenant. It spreads tenants over the proxies, because a new tenant stays
// where its first request arrives.
func (s *service) insert(ctx context.Context, tenant, rows int) (owner, error) {
	return s.query(ctx, query{proxy: tenant % len(s.started()), tenant: tenant, insert: rows})
}

// scan reads all rows of the tenants through a proxy.
func (s *service) scan(ctx context.Context, proxy int, tenants []int) error {
	return each(len(tenants), func(i int) error {
		_, err := s.query(ctx, query{proxy: proxy, tenant: tenants[i], scan: true})
		return err
	})
}

// numbers returns count tenants, beginning with first.
func numbers(first, count int) []int {
	tenants := make([]int, count)
	for i := range tenants {
		tenants[i] = first + i
	}
	return tenants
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

// createSmallAndLarge creates the tenants smallMB and largeMB in ten transactions each.
func (s *service) createSmallAndLarge(ctx context.Context) error {
	const transactions = 10
	for _, size := range []int{smallMB, largeMB} {
		for range transactions {
			if _, err := s.insert(ctx, size, rowsIn(size)/transactions); err != nil {
				return err
			}
		}
	}
	return nil
}

// importTenants creates tenants with "leasenode database import", so that no proxy has their files in its cache.
func (t *sqliteTrial) importTenants(ctx context.Context, s *service, tenants []int, sizeMB int) error {
	file := filepath.Join(t.dir, "import.db")
	if err := sqliteapp.Create(file, rowsIn(sizeMB)); err != nil {
		return err
	}
	var group errgroup.Group
	group.SetLimit(2) // with more, an import could time out
	for _, tenant := range tenants {
		group.Go(func() error {
			key := fmt.Sprint(s.mode, "/", tenant)
			if s.hasFixedKey {
				key = fmt.Sprint(s.mode, "/", fixedKey)
			}
			command := exec.CommandContext(ctx, t.Leasenode, "database", "import", key, file,
				"--sqlite", t.location(s), "--endpoints", strings.Join(t.cluster.Addrs(), ","))
			command.Env = s.env
			if output, err := command.CombinedOutput(); err != nil {
				return fmt.Errorf("import tenant %d: %w: %s", tenant, err, output)
			}
			s.acknowledged.acknowledge(tenant, rowsIn(sizeMB))
			return nil
		})
	}
	return errors.Join(group.Wait(), os.Remove(file))
}

func rowsIn(sizeMB int) int { return sizeMB * bytesPerMB / sqliteapp.StoredRowBytes }
