package api

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"net/url"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/assert"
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
		for _, sent := range []proto.Message{
			&leasepb.BatchRenewRequest{Renewals: make([]*leasepb.RenewRequest, n)},
			&leasepb.BatchReleaseRequest{Releases: make([]*leasepb.ReleaseRequest, n)},
			&leasepb.RenewSessionRequest{Releases: make([]*leasepb.ReleaseRequest, n)},
		} {
			data, err := c.Marshal(sent)
			require.NoError(t, err)
			received := sent.ProtoReflect().New().Interface() // an empty message of the same type
			e := envelope{request: received}
			require.NoError(t, c.Unmarshal(data, &e), "a rejection belongs in the envelope")

			if n <= lease.MaxBatchRenew {
				assert.NoError(t, e.err, "%T at the limit", sent)
				assert.Positive(t, proto.Size(received), "%T at the limit", sent)
			} else {
				assert.Equal(t, lease.CodeInvalid, lease.CodeOf(e.err), "%T over the limit", sent)
				assert.Zero(t, proto.Size(received), "%T over the limit", sent)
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

// Anonymous clients are named after their address. A certificate must not take such a name, and with it their quota.
func TestCertificateCannotPoseAsAnAddress(t *testing.T) {
	require.Empty(t, identityOf(&x509.Certificate{Subject: pkix.Name{CommonName: "@10.0.0.1"}}))
}

// FuzzCertificateNames checks that no certificate name impersonates another identity, or makes a
// denial impossible to encode.
func FuzzCertificateNames(f *testing.F) {
	f.Add("worker-1", "")
	f.Add("worker-1", "spiffe://example.org/orders/a") // the URI takes precedence
	f.Add("spiffe://example.org/orders/a", "")         // a common name that poses as a URI
	f.Add("wor\u202eker\u200b-1", "")                  // invisible characters
	f.Add("\xff\xfe", "")                              // invalid UTF-8
	f.Add("a\x00b\n", "x:%00%ff")                      // control characters
	f.Add("", "//\u0430lice")                          // "alice" with a Cyrillic a

	const rules = `rules: [{identities: ["spiffe://example.org/orders/*", alice], permissions: [admin]}]`
	policy, err := access.Parse([]byte(rules))
	require.NoError(f, err)
	f.Fuzz(func(t *testing.T, commonName, uri string) {
		certificate := &x509.Certificate{Subject: pkix.Name{CommonName: commonName}}
		if parsed, err := url.Parse(uri); err == nil && uri != "" {
			certificate.URIs = []*url.URL{parsed}
		}
		identity := identityOf(certificate)
		err := policy.Check(access.Credentials{Certificate: identity}, access.Requirement{Permission: access.Admin})

		allowed := commonName == "alice"
		if len(certificate.URIs) > 0 { // then the common name does not count
			allowed = strings.HasPrefix(identity, "spiffe://example.org/orders/") || identity == "alice"
		}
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
