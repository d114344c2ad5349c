package proxy

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy/internal/keys"
	"github.com/leasenode/leasenode/proxy/internal/tenantdb"
)

// naming says whether a service names its tenants by their keys, or by hashes of those; see [keys.Rules.Hashed].
//
// Replicas that disagreed would give a tenant two leases and two databases. So the first records its naming in the
// cluster, as the owner of the key replicas/SERVICE/naming. That record outlives its lease.
type naming string

const (
	plainNames  naming = "plain"
	hashedNames naming = "hashed"

	// namingTTL makes replicas that start together meet the first one's lease. It also makes the record one of the last
	// that a quota retires.
	namingTTL = time.Minute
	// namingInterval is how soon a running proxy restores a record that was retired, or notices that it was replaced.
	namingInterval = 10 * time.Second
)

var errOtherNaming = errors.New("--key would rename the tenants")

func namingKey(service string) string { return ondemand.MemberPrefix + service + "/naming" }

// namingOf returns the service of the lease SERVICE/NAME, and the naming that gives such names.
func namingOf(key string) (service string, n naming) {
	service, name, _ := strings.Cut(key, "/")
	if keys.IsHash(name) {
		return service, hashedNames
	}
	return service, plainNames
}

// propose returns the naming of a service, which becomes n if it has none.
func (n naming) propose(ctx context.Context, cluster lease.Store, service string) (naming, error) {
	key := namingKey(service)
	current, err := cluster.Get(ctx, lease.GetRequest{Key: key})
	if err != nil || current.Record.Epoch > 0 {
		return naming(current.Record.Owner), err
	}
	request := lease.AcquireRequest{Key: key, Owner: string(n), TTL: namingTTL, RequestID: rand.Text()}
	_, err = cluster.Acquire(ctx, request)
	for lease.CodeOf(err) == lease.CodeInvalid && request.TTL > time.Second { // the cluster limits TTLs
		request.TTL = (request.TTL / 2).Truncate(time.Second)
		_, err = cluster.Acquire(ctx, request)
	}
	if held, ok := errors.AsType[*lease.HeldError](err); ok {
		return naming(held.Record.Owner), nil
	}
	return n, err
}

// checkNaming returns errOtherNaming unless this proxy names tenants as its service does.
func (p *proxy) checkNaming() error {
	ctx, cancel := context.WithTimeout(p.serving, 2*p.clusterTimeout()) // for a read and a write
	defer cancel()
	own := plainNames
	if p.rules.Hashed() {
		own = hashedNames
	}
	recorded, err := own.propose(ctx, p.cluster, p.Service)
	if err != nil || recorded == own {
		return err
	}
	return fmt.Errorf(`%w: their names are %s, and would be %s, because a key in a header or a cookie is hashed. `+
		`Use another --service or, if this one has no data, and has had no replicas for a minute, run "leasenode retire %s"`,
		errOtherNaming, recorded, own, namingKey(p.Service))
}

// namingLoop repeats checkNaming until the proxy shuts down.
func (p *proxy) namingLoop() {
	for await(p.serving, time.After(namingInterval)) {
		if err := p.checkNaming(); errors.Is(err, errOtherNaming) {
			p.stopServing(err)
		}
	}
}

// HashedKey returns the key of the lease that the tenant SERVICE/KEY has if its service hashes keys. KEY may be the hash
// already.
func HashedKey(tenant string) string {
	service, key, _ := strings.Cut(tenant, "/")
	if keys.IsHash(key) {
		return tenant
	}
	return service + "/" + keys.Hash(key)
}

// LeaseKey returns the key of the lease of the tenant SERVICE/KEY, and any other key unchanged. If the cluster has no
// naming of the service, or the caller may not read it, the key that has a record decides.
func LeaseKey(ctx context.Context, cluster lease.Store, key string) (string, error) {
	service, _, isTenant := strings.Cut(key, "/")
	if !isTenant {
		return key, nil
	}
	var records []lease.Record
	for _, k := range []string{namingKey(service), key, HashedKey(key)} {
		current, err := cluster.Get(ctx, lease.GetRequest{Key: k})
		if code := lease.CodeOf(err); err != nil && code != lease.CodeForbidden && code != lease.CodeInvalid {
			return "", err
		}
		records = append(records, current.Record)
	}
	recorded, plain, hashed := naming(records[0].Owner), records[1], records[2]
	onlyHashExists := plain.Epoch == 0 && hashed.Epoch > 0
	if recorded == hashedNames || (recorded == "" && onlyHashExists) {
		return HashedKey(key), nil
	}
	return key, nil
}

// ImportKey returns the key of the lease under which to import the tenant SERVICE/KEY. If the service has never run,
// ImportKey records that its tenants are named like this one, so that a proxy that would not find it cannot start.
func ImportKey(ctx context.Context, cluster lease.Store, tenant string) (string, error) {
	service, given := namingOf(tenant)
	recorded, err := given.propose(ctx, cluster, service)
	switch {
	case err != nil:
		return "", err
	case recorded == hashedNames:
		return HashedKey(tenant), nil
	case given == hashedNames:
		return "", &lease.InvalidError{
			Field: "key", Problem: "is a hash", Limit: "the original key, because this service does not hash its keys",
		}
	}
	return tenant, nil
}

// AdoptNaming records how the store's tenants are named, and fails if the cluster has another naming. Otherwise a proxy
// or an erasure could take a tenant's other name, and miss its data. The store must be bound to the cluster.
func AdoptNaming(ctx context.Context, cluster tenantdb.Cluster, store *Store) error {
	floors, err := store.ReadFloors(ctx, cluster)
	if err != nil {
		return err
	}
	var first string
	_, err = store.List(ctx, floors, func(s Summary) error {
		first = s.Key
		return errors.New("one tenant is enough")
	})
	if first == "" {
		return err
	}
	service, stored := namingOf(first)
	recorded, err := stored.propose(ctx, cluster, service)
	if err != nil || recorded == stored {
		return err
	}
	return fmt.Errorf(`they are %s in the store, and %s in the cluster; `+
		`once the service has had no replicas for a minute, run "leasenode retire %s"`, stored, recorded, namingKey(service))
}
