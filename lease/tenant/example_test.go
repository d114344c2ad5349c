package tenant_test

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/lease/tenant"
)

func Example() {
	key := bytes.Repeat([]byte{7}, 32) // the organization's secret
	id, err := tenant.DeriveID(key, tenant.Identity{Issuer: "https://idp.example/acme", Subject: "user-1"})
	if err != nil {
		fmt.Println(err)
		return
	}
	leaseKey, err := tenant.Ref{Organization: "acme", Tenant: id}.LeaseKey()
	fmt.Println(leaseKey, err)
	_, err = tenant.Ref{Organization: "../etc", Tenant: id}.LeaseKey()
	fmt.Println(err)
	// Output:
	// acme/t-3129611eac9be1d5994a2b216b06ed27 <nil>
	// organization_id is "../etc": it must be 1 to 63 of a-z, 0-9 and -, not beginning with -
}

// Derive a tenant ID, acquire the tenant's lease, and locate its state directory. In production,
// use client.Dial as the store.
func Example_ownATenant() {
	ctx := context.Background()
	h, err := holder.New(leasetest.NewMemory(lease.NewSystemClock()), holder.Config{Owner: "replica-1", TTL: 10 * time.Second})
	if err != nil {
		panic(err)
	}
	defer h.Close()

	secret := bytes.Repeat([]byte{7}, 32) // the organization's secret
	id, err := tenant.DeriveID(secret, tenant.Identity{Issuer: "https://idp.example/acme", Subject: "user-1"})
	if err != nil {
		panic(err)
	}
	ref := tenant.Ref{Organization: "acme", Tenant: id}
	key, err := ref.LeaseKey()
	if err != nil {
		panic(err)
	}
	l, err := h.Acquire(ctx, key)
	if err != nil {
		panic(err) // a *lease.HeldError says which replica has it
	}
	defer func() { _ = l.Release(ctx) }()

	root, err := ref.StateRoot("/srv/state")
	if err != nil {
		panic(err)
	}
	if err := l.Check(); err != nil { // before each write
		panic(err)
	}
	fmt.Println("write to", filepath.ToSlash(root), "with token", l.Epoch())
	// Output:
	// write to /srv/state/orgs/acme/tenants/t-3129611eac9be1d5994a2b216b06ed27 with token 1
}
