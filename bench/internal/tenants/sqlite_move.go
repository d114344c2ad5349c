package tenants

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"github.com/leasenode/leasenode/bench/internal/sqliteapp"
	"github.com/leasenode/leasenode/bench/internal/sut"
)

// This file has the two phases of "bench sqlite" in which tenants change owners: move, after a clean shutdown, and
// crash. An [owner] value is the application's response to a request: its process ID, the epoch and the number of
// rows.

// movePhase measures the first read and write of a tenant after it has moved to a new proxy.
//
// There are two tenants. The number that identifies each is also the size of its database: smallMB or largeMB. The
// service has a single replica, number 0, which is replaced in each round.
func (t *sqliteTrial) movePhase(ctx context.Context) error {
	s, err := t.startService(ctx, withSQLite)
	if err != nil {
		return err
	}
	owners, err := s.createSmallAndLarge(ctx)
	if err != nil {
		return err
	}

	for range t.scale.rounds {
		// The successor starts afterwards, so that it cannot restore anything before the first read.
		if err := s.shutDown(); err != nil {
			return err
		}
		if err := t.startReplica(ctx, s, 0); err != nil {
			return err
		}
		for _, size := range []int{smallMB, largeMB} {
			if err := t.firstRead(ctx, s, movedTenant{size: size, former: owners[size]}); err != nil {
				return err
			}
			began := time.Now()
			owners[size], err = s.insert(ctx, size, 1)
			if err != nil {
				return err
			}
			t.results.record(t.figure("first write at %d MB, ms", size), millisecondsSince(began))
		}
	}
	return nil
}

// movedTenant is a tenant that has just lost its owner.
type movedTenant struct {
	size   int   // in MB, and also the tenant's number
	former owner // the response to its last write before the move
}

// firstRead times a tenant's first read, for which the proxy has to restore the database from the store. The
// baseline is the stock Litestream tool, which can restore the same objects. The read comes first, so that only
// Litestream can gain from a cache in the store.
func (t *sqliteTrial) firstRead(ctx context.Context, s *service, tenant movedTenant) error {
	began := time.Now()
	o, err := s.get(ctx, 0, path(tenant.size))
	if err != nil {
		return err
	}
	readMS := millisecondsSince(began)
	if err := o.checkReplaces(tenant.former); err != nil {
		return err
	}
	restoreMS, err := t.stockRestore(ctx, tenant)
	if err != nil {
		return err
	}
	t.results.record(t.figure("first read at %d MB, ms", tenant.size), readMS)
	t.results.record(t.figure("litestream restore at %d MB, ms", tenant.size), restoreMS)
	ratioName := t.figure("time of the first read at %d MB relative to litestream", tenant.size)
	t.results.check(ratioName, readMS/restoreMS, atMost(1.5))
	return nil
}

// stockRestore runs "litestream restore" on the former owner's epoch, and checks the result.
func (t *sqliteTrial) stockRestore(ctx context.Context, tenant movedTenant) (milliseconds float64, _ error) {
	// The store has a directory for each epoch of each tenant.
	epochURL := fmt.Sprintf("%s/data/%d/%020d", t.store.url, tenant.size, tenant.former.epoch)
	if t.store.isS3() {
		// Without a region, litestream would spend a request on looking it up.
		epochURL += "?region=us-east-1&endpoint=" + url.QueryEscape(t.store.link.URL)
	}
	file := filepath.Join(t.dir, "restored.db")
	command := exec.CommandContext(ctx, t.litestream, "restore", "-o", file, epochURL)
	command.Env = append(os.Environ(), t.store.env...)
	command.Env = append(command.Env, "AWS_CA_BUNDLE=") // litestream fails if it is set
	began := time.Now()
	output, err := command.CombinedOutput()
	if err != nil {
		return 0, fmt.Errorf("litestream restore: %w: %s", err, output)
	}

	milliseconds = millisecondsSince(began)
	if err := sqliteapp.CheckRows(ctx, file, tenant.former.rows); err != nil {
		return 0, err
	}
	return milliseconds, os.Remove(file)
}

// crashPhase measures how soon tenants are served again after their application is killed. It runs without
// databases first, to show how much of that time they add.
func (t *sqliteTrial) crashPhase(ctx context.Context) error {
	if err := t.crashReplica(ctx, withoutState, t.baseline()); err != nil {
		return err
	}
	return t.crashReplica(ctx, withSQLite, t.store.name)
}

// crashReplica measures the takeover from a replica that has all tenants of a new service.
//
// That replica, the victim, gets all tenants because the others start only after the tenants have been created.
func (t *sqliteTrial) crashReplica(ctx context.Context, m mode, name string) error {
	s, err := t.startService(ctx, m)
	if err != nil {
		return err
	}
	owners, err := s.createTenants(ctx, t.scale.crashTenants)
	if err != nil {
		return err
	}

	if err := t.growTo(ctx, s, replicas); err != nil {
		return err
	}
	sut.Sleep(ctx, sessionJoinTime)
	v := s.victim(owners)
	if len(v.tenants) != len(owners) {
		return fmt.Errorf("the victim has %d tenants, want %d", len(v.tenants), len(owners))
	}

	if err := v.takeOver(ctx, name, v.killApplication); err != nil {
		return err
	}
	return s.proxies.Kill() // so that they do not slow the next service
}
