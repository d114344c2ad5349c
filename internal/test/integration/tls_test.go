package integration_test

import (
	"context"
	"crypto/tls"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// authority is a CA in a folder.
type authority struct {
	t   testing.TB
	dir string
}

func newAuthority(t testing.TB) authority {
	t.Helper()
	a := authority{t, t.TempDir()}
	if err := certs.CreateCA(a.dir, time.Now()); err != nil {
		t.Fatal(err)
	}
	return a
}

// files returns a certificate for name; with a host, it is a server's, too.
func (a authority) files(name string, hosts ...string) tlsfiles.Files {
	a.t.Helper()
	return a.filesUntil(time.Now().Add(certs.Lifetime), name, hosts...)
}

// filesUntil is files for a certificate that expires at end.
func (a authority) filesUntil(end time.Time, name string, hosts ...string) tlsfiles.Files {
	a.t.Helper()
	if err := certs.Issue(a.dir, certs.Request{Name: name, Hosts: hosts}, end.Add(-certs.Lifetime)); err != nil {
		a.t.Fatal(err)
	}
	cert, key := certs.Paths(a.dir, name)
	return tlsfiles.Files{Cert: cert, Key: key, CA: filepath.Join(a.dir, certs.CAFile)}
}

// clientTLS returns the configuration of a client with these files.
func clientTLS(t testing.TB, files tlsfiles.Files) *tls.Config {
	t.Helper()
	source, err := tlsfiles.Open(files, nil)
	if err != nil {
		t.Fatal(err)
	}
	return source.Client()
}

// secureCluster returns a cluster whose nodes have certificates of a.
func secureCluster(t testing.TB, a authority, nodes int) *cluster {
	t.Helper()
	c := newCluster(t, nodes)
	c.options = []client.Option{client.WithTLS(client.TLSFiles(a.files("client")))}
	for _, p := range c.Peers {
		a.files(p.ID, "127.0.0.1")
	}
	c.change = func(cfg *node.Config, _ *node.Deps) {
		cert, key := certs.Paths(a.dir, cfg.ID)
		cfg.TLS = tlsfiles.Files{Cert: cert, Key: key, CA: filepath.Join(a.dir, certs.CAFile)}
		cfg.PeerTLS = cfg.TLS
	}
	return c
}

func TestOnlyThoseWithACertificateGetIn(t *testing.T) {
	t.Parallel()
	a, others := newAuthority(t), newAuthority(t)
	c := secureCluster(t, a, 3)
	c.startAll()
	c.acquire("k")
	foreign := others.files("client")
	mixed := tlsfiles.Files{Cert: foreign.Cert, Key: foreign.Key, CA: filepath.Join(a.dir, certs.CAFile)}
	for name, options := range map[string][]client.Option{
		"no TLS":                           nil,
		"a certificate of another CA":      {client.WithTLS(client.TLSFiles(mixed))},
		"nodes of a CA that is not theirs": {client.WithTLS(client.TLSFiles(foreign))},
	} {
		stranger, err := nodetest.Dial(c.APIs, options...)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := stranger.Get(c.within(time.Second), lease.GetRequest{Key: "k"}); !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("%s: %v", name, err)
		}
		_ = stranger.Close()
	}
	if _, err := nodetest.Dial(c.APIs, client.WithTLS(client.TLSFiles{Cert: foreign.Cert})); lease.CodeOf(err) != lease.CodeInvalid {
		t.Errorf("a certificate without a key: %v", err)
	}
}

// A node whose certificate is another's, or that has none, is no member, whatever it says.
func TestAPeerIsWhoItsCertificateSays(t *testing.T) {
	t.Parallel()
	a := newAuthority(t)
	c := secureCluster(t, a, 3)
	c.startAll()
	secured := c.change
	for name, change := range map[string]func(*node.Config){
		"of another node": func(cfg *node.Config) { cfg.PeerTLS = a.files("n9", "127.0.0.1") },
		"none":            func(cfg *node.Config) { cfg.PeerTLS = tlsfiles.Files{} },
	} {
		c.Stop(2)
		c.change = func(cfg *node.Config, deps *node.Deps) {
			secured(cfg, deps)
			change(cfg)
		}
		c.Start(2) // it is a member, and knows its cluster
		c.eventually("the others refuse it: certificate "+name, func(ctx context.Context) bool {
			status, err := c.dial(0, 1).Status(ctx)
			return err == nil && len(status.Members) == 3 && !status.Members[2].Healthy
		})
		_, err := c.dial(2).Get(c.within(2*time.Second), lease.GetRequest{Key: "k"})
		if !errors.Is(err, lease.ErrUnavailable) {
			t.Errorf("%s: it serves: %v", name, err)
		}
	}
	c.Stop(2)
	c.change = secured
	c.Start(2)
	c.acquire("after")
}

// A cluster goes over to TLS between its nodes one by one, and serves meanwhile.
func TestTheNodesGetCertificatesOneByOne(t *testing.T) {
	t.Parallel()
	a := newAuthority(t)
	c := startCluster(t, 3)
	mode := node.PeerTLSAllow
	c.change = func(cfg *node.Config, _ *node.Deps) {
		cfg.PeerTLS, cfg.PeerTLSMode = a.files(cfg.ID, "127.0.0.1"), mode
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
			c.acquire(strings.Repeat("k", 1+3*round+i))
		}
	}
}

// Certificates and CAs are replaced while the cluster serves.
func TestCertificatesAreReadAgain(t *testing.T) {
	t.Parallel()
	a, next := newAuthority(t), newAuthority(t)
	c := secureCluster(t, a, 1)
	c.startAll()
	later, err := nodetest.Dial(c.APIs, client.WithTLS(client.TLSFiles(next.files("client", "127.0.0.1"))))
	if err != nil {
		t.Fatal(err)
	}
	defer later.Close()
	if _, err := later.Get(c.within(time.Second), lease.GetRequest{Key: "k"}); !errors.Is(err, lease.ErrUnavailable) {
		t.Fatalf("a client of the next CA, before: %v", err)
	}
	// Both CAs are valid, then the node has a certificate of the next one.
	both := append(read(t, filepath.Join(a.dir, certs.CAFile)), read(t, filepath.Join(next.dir, certs.CAFile))...)
	write(t, filepath.Join(a.dir, certs.CAFile), both)
	files := next.files("n1", "127.0.0.1")
	cert, key := certs.Paths(a.dir, "n1")
	write(t, key, read(t, files.Key))
	write(t, cert, read(t, files.Cert))
	c.eventually("a client of the next CA is served", func(ctx context.Context) bool {
		_, err := later.Get(ctx, lease.GetRequest{Key: "k"})
		return err == nil
	})
	if _, err := c.dial().Get(c.within(time.Minute), lease.GetRequest{Key: "k"}); err != nil {
		t.Errorf("a client of the CA before: %v", err)
	}
}

func read(t testing.TB, path string) []byte {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

// write replaces a file as a whole: a node may read it at any time.
func write(t testing.TB, path string, text []byte) {
	t.Helper()
	if err := atomicfile.Write(path, text, 0o600); err != nil {
		t.Fatal(err)
	}
}
