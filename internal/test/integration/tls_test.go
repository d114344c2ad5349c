package integration_test

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// authority is a CA in a temporary directory.
type authority struct {
	t   testing.TB
	dir string
}

func newAuthority(t testing.TB) authority {
	t.Helper()
	a := authority{t, t.TempDir()}
	require.NoError(t, certs.CreateCA(a.dir, time.Now()))
	return a
}

// files issues a client certificate for name. With hosts, it is also a server certificate.
func (a authority) files(name string, hosts ...string) tlsfiles.Files {
	a.t.Helper()
	return a.filesUntil(time.Now().Add(certs.Lifetime), name, hosts...)
}

// filesUntil is files for a certificate that expires at end.
func (a authority) filesUntil(end time.Time, name string, hosts ...string) tlsfiles.Files {
	a.t.Helper()
	require.NoError(a.t, certs.Issue(a.dir, certs.Request{Name: name, Hosts: hosts}, end.Add(-certs.Lifetime)))
	cert, key := certs.Paths(a.dir, name)
	return tlsfiles.Files{Cert: cert, Key: key, CA: filepath.Join(a.dir, certs.CAFile)}
}

// clientTLS returns the configuration of a client with these files.
func clientTLS(t testing.TB, files tlsfiles.Files) *tls.Config {
	t.Helper()
	source, err := tlsfiles.Open(files, nil)
	require.NoError(t, err)
	return source.Client()
}

// secureCluster returns a stopped cluster whose certificates are issued by a.
func secureCluster(t testing.TB, a authority, nodes int) *cluster {
	t.Helper()
	c := newCluster(t, nodes)
	c.options = []client.Option{client.WithTLS(client.TLSFiles(a.files("client")))}
	for _, p := range c.Peers {
		a.files(p.ID, "127.0.0.1")
	}
	c.configure = func(cfg *node.Config, _ *node.Deps) {
		cert, key := certs.Paths(a.dir, cfg.ID)
		cfg.TLS = tlsfiles.Files{Cert: cert, Key: key, CA: filepath.Join(a.dir, certs.CAFile)}
		cfg.PeerTLS = cfg.TLS
	}
	return c
}

func TestTLSRequiresTrustedCertificate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		otherCA := newAuthority(t)
		c := secureCluster(t, a, 3)
		c.startAll()
		c.acquire("k")
		foreign := otherCA.files("client")
		mixed := tlsfiles.Files{Cert: foreign.Cert, Key: foreign.Key, CA: filepath.Join(a.dir, certs.CAFile)}
		for name, options := range map[string][]client.Option{
			"no TLS":                       nil,
			"untrusted client certificate": {client.WithTLS(client.TLSFiles(mixed))},
			"untrusted server certificate": {client.WithTLS(client.TLSFiles(foreign))},
		} {
			untrusted, err := c.Dial(c.APIs, options...)
			require.NoError(t, err)
			_, err = untrusted.Get(c.within(time.Second), lease.GetRequest{Key: "k"})
			if !errors.Is(err, lease.ErrUnavailable) {
				t.Errorf("%s: Get() = %v, want unavailable", name, err)
			}
			_ = untrusted.Close()
		}
		_, err := c.Dial(c.APIs, client.WithTLS(client.TLSFiles{Cert: foreign.Cert}))
		if lease.CodeOf(err) != lease.CodeInvalid {
			t.Errorf("Dial() without a private key = %v, want it rejected", err)
		}
	})
}

func TestPeerCertificateMustNameTheNode(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		c := secureCluster(t, a, 3)
		c.startAll()
		secured := c.configure
		for name, change := range map[string]func(*node.Config){
			"of another node": func(cfg *node.Config) { cfg.PeerTLS = a.files("n9", "127.0.0.1") },
			"none":            func(cfg *node.Config) { cfg.PeerTLS = tlsfiles.Files{} },
		} {
			c.Stop(2)
			c.configure = func(cfg *node.Config, deps *node.Deps) {
				secured(cfg, deps)
				change(cfg)
			}
			c.Start(2) // its data directory is still that of a member
			c.eventually("the peers reject the node: certificate "+name, func(ctx context.Context) bool {
				status, err := c.dial(0, 1).Status(ctx)
				return err == nil && len(status.Members) == 3 && !status.Members[2].Healthy
			})
			_, err := c.dial(2).Get(c.within(2*time.Second), lease.GetRequest{Key: "k"})
			if !errors.Is(err, lease.ErrUnavailable) {
				t.Errorf("certificate %s: Get() = %v, want unavailable", name, err)
			}
		}
		c.Stop(2)
		c.configure = secured
		c.Start(2)
		c.acquire("after")
	})
}

// A cluster without TLS gets it in two rolling restarts: the first allows TLS between peers, and the second requires
// it. The cluster must be healthy after each node's restart.
func TestPeerTLSRollingMigration(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		c := startCluster(t, 3)
		mode := node.PeerTLSAllow
		c.configure = func(cfg *node.Config, _ *node.Deps) {
			cfg.PeerTLS = a.files(cfg.ID, "127.0.0.1")
			cfg.PeerTLSMode = mode
		}
		for round, m := range []node.PeerTLSMode{node.PeerTLSAllow, node.PeerTLSRequire} {
			mode = m
			for i := range c.Peers {
				c.Stop(i)
				c.Start(i)
				c.eventually("all are healthy", func(ctx context.Context) bool {
					status, err := c.dial().Status(ctx)
					healthy := 0
					for _, m := range status.Members {
						if m.Healthy {
							healthy++
						}
					}
					return err == nil && healthy == 3
				})
				c.acquire(strings.Repeat("k", 1+3*round+i)) // a new key each time
			}
		}
	})
}

func TestCertificatesAreReloaded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		next := newAuthority(t)
		c := secureCluster(t, a, 1)
		c.startAll()
		nextClient, err := c.Dial(c.APIs, client.WithTLS(client.TLSFiles(next.files("client", "127.0.0.1"))))
		require.NoError(t, err)
		defer nextClient.Close()
		_, err = nextClient.Get(c.within(time.Second), lease.GetRequest{Key: "k"})
		if !errors.Is(err, lease.ErrUnavailable) {
			t.Fatalf("Get() before the new CA is trusted = %v, want unavailable", err)
		}
		// Trust both CAs, then switch the node to a certificate from the new one.
		both := append(read(t, filepath.Join(a.dir, certs.CAFile)), read(t, filepath.Join(next.dir, certs.CAFile))...)
		write(t, filepath.Join(a.dir, certs.CAFile), both)
		files := next.files("n1", "127.0.0.1")
		cert, key := certs.Paths(a.dir, "n1")
		write(t, key, read(t, files.Key))
		write(t, cert, read(t, files.Cert))
		c.eventually("a client of the next CA is served", func(ctx context.Context) bool {
			_, err := nextClient.Get(ctx, lease.GetRequest{Key: "k"})
			return err == nil
		})
		if _, err := c.dial().Get(c.within(time.Minute), lease.GetRequest{Key: "k"}); err != nil {
			t.Errorf("Get() with a certificate from the old CA: %v", err)
		}
	})
}

func TestPeerCertificateThatWouldBeRejectedIsReportedAtStartup(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		c := secureCluster(t, a, 1)
		secure := c.configure
		o := observe(c, nil)
		observed := c.configure
		c.configure = func(cfg *node.Config, deps *node.Deps) {
			secure(cfg, deps)
			observed(cfg, deps)
			cfg.PeerTLS.CA = newAuthority(t).files("n1", "127.0.0.1").CA
		}
		c.startAll()
		require.Regexp(t, "will probably reject.*n1.pem.*intermediate", o.logs["n1"].String())
	})
}

// Both ports get an unusable certificate. The node must keep the previous ones, and say so. But it cannot know
// which CAs its clients trust.
func TestCertificatesThatWouldBeRejectedAreNotReloaded(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		issue  func(authority) tlsfiles.Files
		causes map[string]string // by configuration
	}{
		"another node at another host": {
			func(a authority) tlsfiles.Files { return a.files("n9", "192.0.2.1") },
			map[string]string{"tls_peer": "certificate is for", "tls_client": "not 127.0.0.1"},
		},
		"no chain to the CA": {
			func(a authority) tlsfiles.Files { return newAuthority(a.t).files("n1", "127.0.0.1") },
			map[string]string{"tls_peer": "unknown authority"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				a := newAuthority(t)
				c := secureCluster(t, a, 1)
				secure := c.configure
				o := observe(c, nil)
				observed := c.configure
				c.configure = func(cfg *node.Config, deps *node.Deps) {
					secure(cfg, deps)
					observed(cfg, deps)
				}
				c.startAll()
				cert, key := certs.Paths(a.dir, "n1")
				other := test.issue(a)
				write(t, key, read(t, other.Key))
				write(t, cert, read(t, other.Cert))
				for config, cause := range test.causes {
					c.eventually("the node rejects "+config, func(context.Context) bool {
						failed := o.count(t, "n1", "leasenode_config_reload_failed", config) == 1
						return failed && strings.Contains(o.logs["n1"].String(), cause)
					})
				}
				if _, rejected := test.causes["tls_client"]; !rejected {
					require.Zero(t, o.count(t, "n1", "leasenode_config_reload_failed", "tls_client"))
					return
				}
				_, err := c.dial().Get(c.within(time.Minute), lease.GetRequest{Key: "k"})
				require.NoError(t, err)
			})
		})
	}
}

func read(t testing.TB, path string) []byte {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return text
}

// write replaces a file atomically, because a node may read it at any time.
func write(t testing.TB, path string, text []byte) {
	t.Helper()
	require.NoError(t, atomicfile.Write(path, text, 0o600))
}

// One port serves HTTP/1.1, HTTP/2 and gRPC. An "offer" is the list of protocols in the client's TLS handshake (ALPN).
func TestAPIPortServesEveryProtocolWithTLS(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		c := secureCluster(t, a, 1)
		c.startAll()
		files := a.files("worker")
		for _, tc := range []struct {
			scheme string
			offer  []string
			want   string
		}{
			{"https", nil, "HTTP/1.1 200"},
			{"https", []string{"http/1.1"}, "HTTP/1.1 200"},
			{"https", []string{"h2", "http/1.1"}, "HTTP/2.0 200"},
			{"http", nil, "HTTP request to an HTTPS server"},
		} {
			transport := c.transport(clientTLS(t, files))
			transport.ForceAttemptHTTP2 = len(tc.offer) > 1
			transport.DisableKeepAlives = true
			transport.TLSClientConfig.NextProtos = tc.offer
			response, err := (&http.Client{Transport: transport}).Get(tc.scheme + "://" + c.APIs[0] + "/v1/status")
			if err != nil {
				t.Fatalf("%+v: GET /v1/status: %v", tc, err)
			}
			body, _ := io.ReadAll(response.Body)
			_ = response.Body.Close()
			if got := response.Proto + " " + response.Status + string(body); !strings.Contains(got, tc.want) {
				t.Errorf("%+v: GET /v1/status = %s, want %q", tc, got, tc.want)
			}
		}
		for _, offer := range [][]string{{"grpc-exp", "h2"}, {"h2", "http/1.1"}} {
			checkSharedConnection(t, c.dialOffering(files, offer...))
		}
		anonymous := c.dialOffering(tlsfiles.Files{CA: files.CA}, "h2", "http/1.1")
		_, err := leasepb.NewLeaseServiceClient(anonymous).Renew(t.Context(), &leasepb.RenewRequest{})
		require.ErrorIs(t, wire.FromCall(err, wire.Mutates), lease.ErrUnauthenticated)

		// A browser presents its user's certificate on behalf of any page. So a request with an Origin header, which
		// browsers add, must not be served as gRPC.
		fromPage := metadata.AppendToOutgoingContext(t.Context(), "origin", "https://"+c.APIs[0])
		browser := c.dialOffering(files, "h2", "http/1.1")
		_, err = leasepb.NewClusterServiceClient(browser).Status(fromPage, &leasepb.StatusRequest{})
		require.ErrorContains(t, err, "unexpected HTTP status", "a web page has called gRPC with its user's certificate")
	})
}

// A client without a certificate opens a call stream through Go's ReverseProxy, on which Traefik is built. That proxy
// withholds the node's rejection until the client sends again. The client must still get it, instead of a timeout.
func TestRejectedStreamEndsThroughAReverseProxy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		c := secureCluster(t, a, 1)
		c.startAll()
		through := func(files tlsfiles.Files) *grpc.ClientConn {
			reverse := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "https", Host: c.APIs[0]})
			transport := c.transport(clientTLS(t, files))
			transport.ForceAttemptHTTP2 = true
			reverse.Transport = transport
			ln, err := c.Network().Listen("127.0.0.1:0")
			require.NoError(t, err)
			proxy := &httptest.Server{Listener: ln, Config: &http.Server{Handler: reverse}, EnableHTTP2: true}
			proxy.StartTLS()
			t.Cleanup(proxy.Close)
			trust := credentials.NewTLS(proxy.Client().Transport.(*http.Transport).TLSClientConfig)
			return c.grpcConn(ln.Addr().String(), trust, callstream.DialOptions()...)
		}
		files := a.files("worker")
		for range 5 {
			anonymous := callstream.Over(through(tlsfiles.Files{CA: files.CA}))
			_, err := leasepb.NewLeaseServiceClient(anonymous).Renew(c.within(20*time.Second), &leasepb.RenewRequest{})
			require.NoError(t, anonymous.Close())
			require.ErrorIs(t, wire.FromCall(err, wire.Mutates), lease.ErrUnauthenticated)
		}
		checkSharedConnection(t, through(files))
	})
}

// dialOffering returns a connection to node 0 whose TLS handshake offers protocols.
func (c *cluster) dialOffering(files tlsfiles.Files, protocols ...string) *grpc.ClientConn {
	config := clientTLS(c.t, files)
	config.NextProtos = protocols
	return c.grpcConn(c.APIs[0], credentials.NewTLS(config), callstream.DialOptions()...)
}

// checkSharedConnection puts 12 clients on conn, as a reverse proxy would. A node allows fewer call streams on one
// connection, so some clients must fall back to unary calls. The renewals lack an owner, so INVALID shows that they
// have reached the handler.
func checkSharedConnection(t *testing.T, conn *grpc.ClientConn) {
	_, err := leasepb.NewClusterServiceClient(conn).Status(t.Context(), &leasepb.StatusRequest{})
	require.NoError(t, err)
	for i := range 12 {
		calls := callstream.Over(conn)
		t.Cleanup(func() { _ = calls.Close() })
		for range 2 {
			_, err := leasepb.NewLeaseServiceClient(calls).Renew(t.Context(), &leasepb.RenewRequest{Key: "jobs/a"})
			require.Equal(t, lease.CodeInvalid, lease.CodeOf(wire.FromCall(err, wire.Mutates)), "client %d: %v", i, err)
		}
	}
}
