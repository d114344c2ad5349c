package tlsfiles_test

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
)

// renewal is a source whose files a test replaces.
type renewal struct {
	*tlsfiles.Source
	t      *testing.T
	files  tlsfiles.Files
	errors []error
}

func newCA(t *testing.T) (dir string) {
	dir = t.TempDir()
	require.NoError(t, certs.CreateCA(dir, time.Now().Add(-2*certs.Lifetime)))
	return dir
}

// newRenewal opens a source with a certificate for the host "a" from the CA in issuer. It trusts the CA in trusted.
func newRenewal(t *testing.T, issuer, trusted string, checks ...tlsfiles.Check) *renewal {
	dir := t.TempDir()
	cert, key := certs.Paths(dir, "n1")
	r := &renewal{t: t, files: tlsfiles.Files{Cert: cert, Key: key, CA: filepath.Join(dir, certs.CAFile)}}
	r.install(issuer, 0, "a")
	r.trust(trusted)
	var err error
	r.Source, err = tlsfiles.Open(r.files, func(err error) { r.errors = append(r.errors, err) }, checks...)
	require.NoError(t, err)
	return r
}

func (r *renewal) copy(to string, from ...string) {
	var text []byte
	for _, path := range from {
		part, err := os.ReadFile(path)
		require.NoError(r.t, err)
		text = slices.Concat(text, part)
	}
	require.NoError(r.t, os.WriteFile(to, text, 0o600))
}

// install writes a certificate that is issued at an offset from now. Without hosts, it is only for a client.
func (r *renewal) install(ca string, offset time.Duration, hosts ...string) {
	require.NoError(r.t, certs.Issue(ca, certs.Request{Name: "n1", Hosts: hosts}, time.Now().Add(offset)))
	cert, key := certs.Paths(ca, "n1")
	r.copy(r.files.Cert, cert)
	r.copy(r.files.Key, key)
	require.NoError(r.t, os.Remove(cert))
	require.NoError(r.t, os.Remove(key))
}

func (r *renewal) trust(cas ...string) {
	for i, dir := range cas {
		cas[i] = filepath.Join(dir, certs.CAFile)
	}
	r.copy(r.files.CA, cas...)
}

func (r *renewal) leaf() *x509.Certificate { return r.Client().Certificates[0].Leaf }

// rejects reloads the files, and checks that the source reports cause once and keeps its certificate.
func (r *renewal) rejects(previous *x509.Certificate, cause string) {
	r.t.Helper()
	r.Reload()
	pool := r.Client().RootCAs
	time.Sleep(time.Second)
	require.True(r.t, r.Stale())
	require.Same(r.t, previous, r.leaf())
	require.Same(r.t, pool, r.Client().RootCAs, "a retry makes CloseRevoked verify every connection")
	require.Len(r.t, r.errors, 1)
	require.ErrorContains(r.t, r.errors[0], cause)
}

func (r *renewal) hasReplaced(previous *x509.Certificate) {
	r.t.Helper()
	require.False(r.t, r.Stale())
	require.False(r.t, previous.Equal(r.leaf()))
}

func TestReloadKeepsTheCertificateThatWorks(t *testing.T) {
	const server = x509.ExtKeyUsageServerAuth
	for name, c := range map[string]struct {
		check  tlsfiles.Check
		offset time.Duration
		hosts  []string
		cause  string
	}{
		"expired":       {tlsfiles.Names("a"), -certs.Lifetime - time.Hour, []string{"a"}, "has expired"},
		"another host":  {tlsfiles.Names("a"), 0, []string{"b"}, "not a"},
		"usage":         {tlsfiles.Allows(server), 0, nil, "incompatible key usage"},
		"chain's usage": {tlsfiles.Trusted(server), 0, nil, "incompatible key usage"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ca := newCA(t)
				r := newRenewal(t, ca, ca, c.check)
				previous := r.leaf()
				r.install(ca, c.offset, c.hosts...)
				r.rejects(previous, c.cause)
				r.install(ca, 0, "a")
				r.Reload()
				r.hasReplaced(previous)
			})
		})
	}
}

func TestReloadAdoptsCertificateOnceItIsValid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newCA(t)
		r := newRenewal(t, ca, ca)
		previous := r.leaf()
		r.install(ca, 24*time.Hour, "a")
		r.rejects(previous, "not yet valid")
		time.Sleep(24 * time.Hour)
		r.hasReplaced(previous)
	})
}

func TestReloadAdoptsCertificateOnceItsCAArrives(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		former, revoked, next := newCA(t), newCA(t), newCA(t)
		r := newRenewal(t, former, former, tlsfiles.Trusted(x509.ExtKeyUsageClientAuth))
		onlyFormer := r.Client().RootCAs
		r.trust(former, revoked)
		r.Reload()
		previous := r.leaf()

		r.install(next, 0, "a")
		r.trust(former)
		r.rejects(previous, "unknown authority")
		require.True(t, onlyFormer.Equal(r.Client().RootCAs), "the rejection has delayed the removal of a CA")

		r.trust(former, next)
		time.Sleep(time.Second)
		r.hasReplaced(previous)
	})
}

// The other side has a CA that this one lacks. The certificate would otherwise never be renewed.
func TestReloadIgnoresCheckThatNeverPassed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		issuer := newCA(t)
		r := newRenewal(t, issuer, newCA(t), tlsfiles.Trusted(x509.ExtKeyUsageServerAuth))
		previous := r.leaf()
		r.install(issuer, 0, "a")
		r.Reload()
		r.hasReplaced(previous)
	})
}

func TestReloadNeverPrefersAnExpiredCertificate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newCA(t)
		r := newRenewal(t, ca, ca, tlsfiles.Names("a"))
		previous := r.leaf()
		time.Sleep(time.Until(previous.NotAfter) - time.Hour)
		r.install(ca, 0, "b")
		r.rejects(previous, "not a")
		time.Sleep(time.Hour)
		r.hasReplaced(previous)
		require.Contains(t, tlsfiles.Summary(r.errors[1]), "may be rejected")

		// A certificate that was not valid when it was adopted works later.
		time.Sleep(certs.Lifetime)
		r.install(ca, 24*time.Hour, "a")
		r.Reload()
		time.Sleep(24 * time.Hour)
		previous, r.errors = r.leaf(), nil
		r.install(ca, -2*certs.Lifetime, "a")
		r.rejects(previous, "has expired")
	})
}
