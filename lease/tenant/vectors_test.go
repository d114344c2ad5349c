package tenant_test

import (
	"encoding/hex"
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease/tenant"
)

// vectors is the content of testdata/vectors.json, which is for implementations in other languages.
type vectors struct {
	About string `json:"about"`
	IDs   []struct {
		Key      hexText `json:"key_hex"`
		Issuer   string  `json:"issuer"`
		Subject  string  `json:"subject"`
		TenantID string  `json:"tenant_id"`
	} `json:"ids"`
	RejectedIdentities []struct {
		Key     hexText `json:"key_hex"`
		Issuer  hexText `json:"issuer_hex"`
		Subject hexText `json:"subject_hex"`
		Field   string  `json:"field"`
	} `json:"rejected_identities"`
	References []struct {
		Organization string `json:"organization"`
		Tenant       string `json:"tenant"`
		LeaseKey     string `json:"lease_key"`
		Root         string `json:"root"`
		StateRoot    string `json:"state_root"`
	} `json:"references"`
	RejectedOrganizations []string `json:"rejected_organizations"`
	RejectedTenants       []string `json:"rejected_tenants"`
}

type hexText []byte

func (h *hexText) UnmarshalText(text []byte) (err error) {
	*h, err = hex.DecodeString(string(text))
	return err
}

func readVectors(t *testing.T) vectors {
	t.Helper()
	file, err := os.Open("testdata/vectors.json")
	require.NoError(t, err)
	defer file.Close()
	var v vectors
	decoder := json.NewDecoder(file)
	decoder.DisallowUnknownFields()
	require.NoError(t, decoder.Decode(&v))
	for name, n := range map[string]int{
		"ids": len(v.IDs), "rejected_identities": len(v.RejectedIdentities), "references": len(v.References),
		"rejected_organizations": len(v.RejectedOrganizations), "rejected_tenants": len(v.RejectedTenants),
	} {
		if n == 0 {
			t.Errorf("vectors.json has no %s", name)
		}
	}
	return v
}

func TestVectorsOfIDs(t *testing.T) {
	v := readVectors(t)
	for _, c := range v.IDs {
		if got := derive(t, c.Key, tenant.Identity{Issuer: c.Issuer, Subject: c.Subject}); got != c.TenantID {
			t.Errorf("DeriveID(%q at %q) = %s, want %s", c.Subject, c.Issuer, got, c.TenantID)
		}
	}
	for _, c := range v.RejectedIdentities {
		_, err := tenant.DeriveID(c.Key, tenant.Identity{Issuer: string(c.Issuer), Subject: string(c.Subject)})
		wantInvalid(t, err, c.Field)
	}
}

func TestVectorsOfReferences(t *testing.T) {
	v := readVectors(t)
	for _, c := range v.References {
		ref := tenant.Ref{Organization: c.Organization, Tenant: c.Tenant}
		key, err := ref.LeaseKey()
		if err != nil || key != c.LeaseKey {
			t.Errorf("LeaseKey() = %q, %v, want %q", key, err, c.LeaseKey)
		}
		root, err := ref.StateRoot(filepath.FromSlash(c.Root))
		if err != nil || filepath.ToSlash(root) != c.StateRoot {
			t.Errorf("StateRoot(%q) = %q, %v, want %q", c.Root, root, err, c.StateRoot)
		}
	}
	for _, id := range v.RejectedOrganizations {
		wantInvalid(t, tenant.ValidateOrganizationID(id), "organization_id")
	}
	for _, id := range v.RejectedTenants {
		wantInvalid(t, tenant.ValidateID(id), "tenant_id")
	}
}
