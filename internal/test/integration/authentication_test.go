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

// TestEveryMethodIsGuarded sends an empty request to each method of the API, without an identity and
// without rights. It takes the methods from their description, so that it covers new ones.
func TestEveryMethodIsGuarded(t *testing.T) {
	t.Parallel()
	c := newPoliced(t, 1)
	// With a token in the policy, a handshake needs no certificate.
	c.write(fmt.Sprintf("%s  - {identities: [scraper], permissions: [metrics]}\ntokens:\n  - identity: reader\n    sha256: %x\n", policy, sha256.Sum256([]byte("secret"))))
	c.startAll()
	unknown, rightless := c.emptyCaller(tlsfiles.Files{CA: filepath.Join(c.authority.dir, certs.CAFile)}), c.emptyCaller(c.authority.files("scraper"))
	// These need no right, or one for each request in them.
	open := []string{"Status", "GetSettings", "BatchRenew", "BatchRelease", "Stream"}
	services := leasepb.File_api_leasepb_lease_proto.Services()
	for i := range services.Len() {
		methods := services.Get(i).Methods()
		for j := range methods.Len() {
			name := string(methods.Get(j).Name())
			method := fmt.Sprintf("/%s/%s", services.Get(i).FullName(), name)
			if err := unknown(method); status.Code(err) != codes.Unauthenticated {
				t.Errorf("%s without an identity: %v", name, err)
			}
			if slices.Contains(open, name) {
				continue
			}
			if err := rightless(method); status.Code(err) != codes.PermissionDenied {
				t.Errorf("%s without rights: %v", name, err)
			}
		}
	}
}

// emptyCaller returns a function that sends an empty request to a method of the first node, and
// returns the error of the first answer.
func (c *policedCluster) emptyCaller(files tlsfiles.Files) func(method string) error {
	c.t.Helper()
	conn, err := grpc.NewClient(c.APIs[0], grpc.WithTransportCredentials(credentials.NewTLS(clientTLS(c.t, files))))
	if err != nil {
		c.t.Fatal(err)
	}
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

// TestEveryPortRejectsBadCertificates holds that the handshake ends with the reason, before any request.
func TestEveryPortRejectsBadCertificates(t *testing.T) {
	t.Parallel()
	c := newPoliced(t, 1)
	policed, pages := c.change, c.Reserve()
	c.change = func(cfg *node.Config, deps *node.Deps) {
		policed(cfg, deps)
		cfg.MetricsAddr = pages
	}
	c.startAll()
	expired, foreign := c.authority.filesUntil(time.Now().Add(-time.Hour), "operator"), newAuthority(t).files("operator")
	foreign.CA = expired.CA
	type port struct{ addr, protocol string }
	all := []port{{c.APIs[0], "h2"}, {c.Peers[0].Addr, "h2"}, {c.APIs[0], "http/1.1"}, {pages, "http/1.1"}}
	for _, bad := range []struct {
		files tlsfiles.Files
		ports []port
		want  string
	}{
		{expired, all, "expired certificate"},
		{foreign, all, "unknown certificate authority"},
		{tlsfiles.Files{CA: expired.CA}, all[:2], "certificate required"}, // by HTTP, each request is refused
	} {
		for _, p := range bad.ports {
			config := clientTLS(t, bad.files)
			config.NextProtos = []string{p.protocol}
			conn, err := tls.Dial("tcp", p.addr, config)
			if err == nil {
				_, err = conn.Read(make([]byte, 1)) // the node ends a silent connection, too
				_ = conn.Close()
			}
			if err == nil || !strings.Contains(err.Error(), bad.want) {
				t.Errorf("%s of %s: %v, want %s", p, all, err, bad.want)
			}
		}
	}
}

// TestExpiryIsAnnounced has one certificate that ends within a week, and one that ends a little later.
func TestExpiryIsAnnounced(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	a, soon := newAuthority(t), time.Now().Add(6*day)
	c := secureCluster(t, a, 1)
	o := observe(c, nil)
	observed := c.change
	c.change = func(cfg *node.Config, deps *node.Deps) {
		observed(cfg, deps)
		cfg.TLS, cfg.PeerTLS = a.filesUntil(soon, "api", "127.0.0.1"), a.filesUntil(soon.Add(2*day), "n1", "127.0.0.1")
	}
	c.startAll()
	const warning = "expires soon: replace its files; no restart is needed: certificate="
	c.eventually("the node warns", func(context.Context) bool { return strings.Contains(o.logs["n1"].String(), warning+"client") })
	if strings.Contains(o.logs["n1"].String(), warning+"peer") {
		t.Error("the node warns more than a week before")
	}
	if ca := o.count(t, "n1", "leasenode_ca_expiry_timestamp_seconds", "client"); int64(ca) <= soon.Unix() {
		t.Errorf("the CA expires at %v, want later than the certificate", ca)
	}
	if want := fmt.Sprintf(`leasenode_certificate_expiry_timestamp_seconds{certificate="client"} %g`, float64(soon.Unix())); !strings.Contains(o.metrics("n1"), want) {
		t.Errorf("the metrics do not have %s", want)
	}
}
