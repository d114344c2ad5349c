package integration_test

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/node"
)

// The methods come from the service descriptors, so new ones are covered automatically.
func TestAuthorizationCoversEveryMethod(t *testing.T) {
	t.Parallel()
	c := newPolicyCluster(t, 1)
	// With a token in the policy, a handshake needs no certificate.
	c.write(fmt.Sprintf("%s  - {identities: [scraper], permissions: [metrics]}\ntokens:\n  - identity: reader\n    sha256: %x\n", policy, sha256.Sum256([]byte("secret"))))
	c.startAll()
	unknown := c.emptyCaller(tlsfiles.Files{CA: filepath.Join(c.authority.dir, certs.CAFile)})
	unauthorized := c.emptyCaller(c.authority.files("scraper"))
	// These need no permission, or authorize each item separately.
	open := []string{"Status", "GetSettings", "BatchRenew", "BatchRelease", "Stream"}
	services := leasepb.File_api_leasepb_lease_proto.Services()
	for i := range services.Len() {
		methods := services.Get(i).Methods()
		for j := range methods.Len() {
			name := string(methods.Get(j).Name())
			method := fmt.Sprintf("/%s/%s", services.Get(i).FullName(), name)
			if err := unknown(method); status.Code(err) != codes.Unauthenticated {
				t.Errorf("%s without an identity = %v, want Unauthenticated", name, err)
			}
			if slices.Contains(open, name) {
				continue
			}
			if err := unauthorized(method); status.Code(err) != codes.PermissionDenied {
				t.Errorf("%s without permissions = %v, want PermissionDenied", name, err)
			}
		}
	}
}

// emptyCaller returns a function that sends an empty request to a method of node 0, and returns the
// error of the first response.
func (c *policyCluster) emptyCaller(files tlsfiles.Files) func(method string) error {
	c.t.Helper()
	conn, err := grpc.NewClient(c.APIs[0], grpc.WithTransportCredentials(credentials.NewTLS(clientTLS(c.t, files))))
	require.NoError(c.t, err)
	c.t.Cleanup(func() { _ = conn.Close() })
	return func(method string) error {
		stream, err := conn.NewStream(c.within(time.Minute), &grpc.StreamDesc{ServerStreams: true}, method)
		if err != nil {
			return err
		}
		_ = stream.SendMsg(&emptypb.Empty{}) // RecvMsg has the reason
		return stream.RecvMsg(&emptypb.Empty{})
	}
}

// The handshake must fail with the reason, before any request.
func TestTLSRejectsBadCertificatesOnEveryPort(t *testing.T) {
	t.Parallel()
	c := newPolicyCluster(t, 1)
	withPolicy, metricsAddr := c.configure, c.Reserve()
	c.configure = func(cfg *node.Config, deps *node.Deps) {
		withPolicy(cfg, deps)
		cfg.MetricsAddr = metricsAddr
	}
	c.startAll()
	expired := c.authority.filesUntil(time.Now().Add(-time.Hour), "operator")
	foreign := newAuthority(t).files("operator")
	foreign.CA = expired.CA
	type port struct{ addr, protocol string }
	all := []port{{c.APIs[0], "h2"}, {c.Peers[0].Addr, "h2"}, {c.APIs[0], "http/1.1"}, {metricsAddr, "http/1.1"}}
	for _, bad := range []struct {
		files tlsfiles.Files
		ports []port
		want  string
	}{
		{expired, all, "expired certificate"},
		{foreign, all, "unknown certificate authority"},
		{tlsfiles.Files{CA: expired.CA}, all[:2], "certificate required"}, // HTTP rejects each request instead
	} {
		for _, p := range bad.ports {
			config := clientTLS(t, bad.files)
			config.NextProtos = []string{p.protocol}
			conn, err := tls.Dial("tcp", p.addr, config)
			if err == nil {
				_, err = conn.Read(make([]byte, 1)) // the node also closes an idle connection
				_ = conn.Close()
			}
			if err == nil || !strings.Contains(err.Error(), bad.want) {
				t.Errorf("TLS handshake on %s of %s = %v, want %s", p, all, err, bad.want)
			}
		}
	}
}

// The client certificate expires within a week, and the peer certificate a little later.
func TestCertificateExpiryIsReported(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	a := newAuthority(t)
	soon := time.Now().Add(6 * day)
	c := secureCluster(t, a, 1)
	o := observe(c, nil)
	observed := c.configure
	c.configure = func(cfg *node.Config, deps *node.Deps) {
		observed(cfg, deps)
		cfg.TLS, cfg.PeerTLS = a.filesUntil(soon, "api", "127.0.0.1"), a.filesUntil(soon.Add(2*day), "n1", "127.0.0.1")
	}
	c.startAll()
	const warning = "expires soon: replace its files; no restart is needed: certificate="
	c.eventually("the node warns", func(context.Context) bool { return strings.Contains(o.logs["n1"].String(), warning+"client") })
	if strings.Contains(o.logs["n1"].String(), warning+"peer") {
		t.Error("the node warned more than a week before the expiry")
	}
	if ca := o.count(t, "n1", "leasenode_ca_expiry_timestamp_seconds", "client"); int64(ca) <= soon.Unix() {
		t.Errorf("the CA expires at %v, want later than the certificate", ca)
	}
	if want := fmt.Sprintf(`leasenode_certificate_expiry_timestamp_seconds{certificate="client"} %g`, float64(soon.Unix())); !strings.Contains(o.metrics("n1"), want) {
		t.Errorf("the metrics do not have %s", want)
	}
}
