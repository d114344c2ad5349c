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
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/node"
)

// Every gRPC method must reject a caller without an identity, and one who may only read metrics. The methods come from
// the service descriptors, so new ones are covered automatically.
func TestAuthorizationCoversEveryMethod(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newPolicyCluster(t, 1)
		const scraperRule = "  - {identities: [scraper], permissions: [metrics]}\n"
		// If the policy has a token, a caller without a certificate gets past the TLS handshake.
		tokens := fmt.Sprintf("tokens:\n  - identity: reader\n    sha256: %x\n", sha256.Sum256([]byte("secret")))
		c.write(policy + scraperRule + tokens)
		c.startAll()
		unknown := c.emptyCaller(tlsfiles.Files{CA: filepath.Join(c.authority.dir, certs.CAFile)})
		unauthorized := c.emptyCaller(c.authority.files("scraper"))
		// These need no permission, or authorize each item separately.
		open := []string{"Status", "GetSettings", "BatchRenew", "BatchRelease", "Stream"}
		var services []protoreflect.ServiceDescriptor
		for _, file := range []protoreflect.FileDescriptor{
			leasepb.File_api_leasepb_lease_proto, streampb.File_internal_rpc_streampb_stream_proto,
		} {
			for i := range file.Services().Len() {
				services = append(services, file.Services().Get(i))
			}
		}
		for _, service := range services {
			methods := service.Methods()
			for j := range methods.Len() {
				name := string(methods.Get(j).Name())
				method := fmt.Sprintf("/%s/%s", service.FullName(), name)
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
	})
}

// emptyCaller returns a function that sends an empty request to a method of node 0, and returns the
// error of the first response.
func (c *policyCluster) emptyCaller(files tlsfiles.Files) func(method string) error {
	c.t.Helper()
	conn := c.grpcConn(c.APIs[0], credentials.NewTLS(clientTLS(c.t, files)))
	return func(method string) error {
		stream, err := conn.NewStream(c.within(time.Minute), &grpc.StreamDesc{ServerStreams: true}, method)
		if err != nil {
			return err
		}
		_ = stream.SendMsg(&emptypb.Empty{}) // RecvMsg has the reason
		return stream.RecvMsg(&emptypb.Empty{})
	}
}

// A client presents an expired certificate, one from another CA, or none. The TLS handshake itself must fail, with an
// alert that gives the reason.
func TestTLSRejectsBadCertificatesOnEveryPort(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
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
		h2Ports := []port{{c.APIs[0], "h2"}, {c.Peers[0].Addr, "h2"}}
		http1Ports := []port{{c.APIs[0], "http/1.1"}, {metricsAddr, "http/1.1"}}
		all := slices.Concat(h2Ports, http1Ports)
		for _, bad := range []struct {
			files tlsfiles.Files
			ports []port
			want  string
		}{
			{expired, all, "expired certificate"},
			{foreign, all, "unknown certificate authority"},
			{tlsfiles.Files{CA: expired.CA}, h2Ports, "certificate required"}, // HTTP/1.1 rejects each request instead
		} {
			for _, p := range bad.ports {
				config := clientTLS(t, bad.files)
				config.NextProtos = []string{p.protocol}
				config.ServerName = "127.0.0.1"
				raw, err := c.Network().Dial(t.Context(), p.addr)
				require.NoError(t, err)
				conn := tls.Client(raw, config)
				_, err = conn.Read(make([]byte, 1)) // the node also closes an idle connection
				_ = conn.Close()
				if err == nil || !strings.Contains(err.Error(), bad.want) {
					t.Errorf("TLS handshake on %s of %s = %v, want %s", p, all, err, bad.want)
				}
			}
		}
	})
}

// The node's certificate for clients expires in 6 days, and the one for its peers in 8. The node must warn only about
// the first, which is within a week, and report its expiry as a metric.
func TestCertificateExpiryIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const day = 24 * time.Hour
		a := newAuthority(t)
		soon := time.Now().Add(6 * day)
		c := secureCluster(t, a, 1)
		o := observe(c, nil)
		observed := c.configure
		c.configure = func(cfg *node.Config, deps *node.Deps) {
			observed(cfg, deps)
			cfg.TLS = a.filesUntil(soon, "api", "127.0.0.1")
			cfg.PeerTLS = a.filesUntil(soon.Add(2*day), "n1", "127.0.0.1")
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
		want := fmt.Sprintf(`leasenode_certificate_expiry_timestamp_seconds{certificate="client"} %g`, float64(soon.Unix()))
		if !strings.Contains(o.metrics("n1"), want) {
			t.Errorf("the metrics do not have %s", want)
		}
	})
}

// A node's certificate for clients has expired. The status from another node must show that, until the files
// are replaced.
func TestNodeWithAnExpiredCertificateIsUnhealthy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		c := secureCluster(t, a, 3)
		secure := c.configure
		o := observe(c, nil)
		observed := c.configure
		expires := time.Now().Add(time.Hour)
		c.configure = func(cfg *node.Config, deps *node.Deps) {
			secure(cfg, deps)
			observed(cfg, deps)
			if cfg.ID == "n1" {
				cfg.TLS = a.filesUntil(expires, "api", "127.0.0.1")
			}
		}
		c.startAll()
		cl := c.dial()
		awaitProblem := func(want string) {
			c.eventually("n1 has the problem "+want, func(ctx context.Context) bool {
				s, err := cl.Status(ctx)
				if err != nil {
					return false
				}
				problem, _, _ := strings.Cut(s.Members[0].Problem, ":")
				return problem == want && s.Members[0].Healthy == (want == "")
			})
		}
		awaitProblem("")
		c.Stop(0) // a reload would reject an expired certificate
		expires = time.Now()
		c.Start(0)
		awaitProblem("certificate expired")
		c.eventually("the node logs it", func(context.Context) bool { return strings.Contains(o.logs["n1"].String(), "has expired") })
		a.files("api", "127.0.0.1")
		awaitProblem("")
	})
}
