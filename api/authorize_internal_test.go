package api

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"net/url"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// A batch at the limit is decoded. With one more element, the codec rejects it and leaves the message empty.
func TestOversizedBatchIsNotDecoded(t *testing.T) {
	c := newCodec()
	for _, n := range []int{lease.MaxBatchRenew, lease.MaxBatchRenew + 1} {
		for _, r := range []struct{ sent, received any }{
			{&leasepb.BatchRenewRequest{Renewals: make([]*leasepb.RenewRequest, n)}, &leasepb.BatchRenewRequest{}},
			{&leasepb.BatchReleaseRequest{Releases: make([]*leasepb.ReleaseRequest, n)}, &leasepb.BatchReleaseRequest{}},
			{&leasepb.RenewSessionRequest{Releases: make([]*leasepb.ReleaseRequest, n)}, &leasepb.RenewSessionRequest{}},
		} {
			data, err := c.Marshal(r.sent)
			require.NoError(t, err)
			e := envelope{request: r.received}
			require.NoError(t, c.Unmarshal(data, &e))
			decoded := proto.Size(r.received.(proto.Message)) > 0
			if fits := n <= lease.MaxBatchRenew; decoded != fits || fits != (e.err == nil) || (!fits && lease.CodeOf(e.err) != lease.CodeInvalid) {
				t.Errorf("Unmarshal(%T of %d): decoded %v, error %v, want decoded within the limit and INVALID above it", r.sent, n, decoded, e.err)
			}
		}
	}
}

// A client without permissions must not get a result per request: a message of 1 MiB can contain half
// a million.
func TestOversizedBatchIsRejectedAsAWhole(t *testing.T) {
	policy, err := access.Parse([]byte("rules: [{identities: [other], permissions: [hold], keys: ['*']}]"))
	require.NoError(t, err)
	a := newAuthorizer(Config{Access: access.NewControl(policy), Logger: hclog.NewNullLogger()})
	handle := func(context.Context, any) (any, error) {
		t.Error("a batch that is too large was handled")
		return &leasepb.BatchResponse{}, nil
	}
	info := &grpc.UnaryServerInfo{FullMethod: ourServices + "v1.LeaseService/Batch"}
	for _, request := range []any{
		&leasepb.BatchRenewRequest{Renewals: make([]*leasepb.RenewRequest, lease.MaxBatchRenew+1)},
		&leasepb.BatchReleaseRequest{Releases: make([]*leasepb.ReleaseRequest, lease.MaxBatchRelease+1)},
	} {
		if result, err := a.unary(t.Context(), request, info, handle); lease.CodeOf(err) != lease.CodeInvalid {
			t.Errorf("unary(%T) = %T, %v, want INVALID", request, result, err)
		}
	}
}

// FuzzCertificateNames checks that no certificate name impersonates another identity, or makes a
// denial impossible to encode.
func FuzzCertificateNames(f *testing.F) {
	for _, names := range [][2]string{
		{"worker-1", ""},
		{"worker-1", "spiffe://example.org/orders/a"},
		{"spiffe://example.org/orders/a", ""},
		{"wor\u202eker\u200b-1", ""},
		{"\xff\xfe", ""},
		{"a\x00b\n", "x:%00%ff"},
		{"", "//\u0430lice"},
	} {
		f.Add(names[0], names[1])
	}
	policy, err := access.Parse([]byte("rules: [{identities: [\"spiffe://example.org/orders/*\", alice], permissions: [admin]}]"))
	require.NoError(f, err)
	f.Fuzz(func(t *testing.T, commonName, uri string) {
		certificate := &x509.Certificate{Subject: pkix.Name{CommonName: commonName}}
		if parsed, err := url.Parse(uri); err == nil && uri != "" {
			certificate.URIs = []*url.URL{parsed}
		}
		identity := identityOf(certificate)
		err := policy.Check(access.Credentials{Certificate: identity}, access.Requirement{Permission: access.Admin})
		allowedByName := commonName == "alice" && len(certificate.URIs) == 0
		allowedByURI := len(certificate.URIs) > 0 && (strings.HasPrefix(identity, "spiffe://example.org/orders/") || identity == "alice")
		allowed := allowedByName || allowedByURI
		if (err == nil) != allowed {
			t.Errorf("name %q, URI %q: Check(%q) = %v, want allowed = %v", commonName, uri, identity, err, allowed)
		}
		if err == nil {
			return
		}
		if _, err := proto.Marshal(wire.StatusOf(err, wire.Leader{}).Proto()); err != nil {
			t.Errorf("%q, %q: the rejection cannot be sent: %v", commonName, uri, err)
		}
	})
}
