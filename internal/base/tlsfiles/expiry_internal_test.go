package tlsfiles

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestExpiryCoversTheChain(t *testing.T) {
	// A certificate has the key numbered subject, and is signed by the key numbered issuer.
	type spec struct{ subject, issuer, year int }
	key := func(n int) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(append(make([]byte, 31), byte(n))) }
	issue := func(s spec) []byte {
		template := &x509.Certificate{IsCA: true, BasicConstraintsValid: true, NotAfter: time.Date(s.year, 1, 1, 0, 0, 0, 0, time.UTC)}
		der, err := x509.CreateCertificate(rand.Reader, template, template, key(s.subject).Public(), key(s.issuer))
		require.NoError(t, err)
		return der
	}
	// In each case, the certificate that must decide the result expires in the year want. Key 0 is that of the
	// leaf.
	const before, want, after = 2010, 2020, 2030
	for name, test := range map[string]struct{ chain, bundle []spec }{
		"leaf":         {[]spec{{0, 1, want}}, []spec{{1, 1, after}}},
		"intermediate": {[]spec{{0, 1, after}, {1, 2, want}}, []spec{{2, 2, after}}},
		"CA":           {[]spec{{0, 1, after}}, []spec{{2, 2, before}, {1, 1, want}, {3, 3, after}}},
		"renewed CA":   {[]spec{{0, 1, after}}, []spec{{1, 1, want}, {1, 1, before}}},
		"separate CA":  {[]spec{{0, 1, after}}, []spec{{2, 2, want}, {3, 3, before}}},
	} {
		var own tls.Certificate
		var bundle []byte
		for _, s := range test.chain {
			own.Certificate = append(own.Certificate, issue(s))
		}
		for _, s := range test.bundle {
			bundle = append(bundle, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: issue(s)})...)
		}
		own.Leaf, _ = x509.ParseCertificate(own.Certificate[0])
		wantCA := want
		if name == "leaf" {
			wantCA = after
		}
		if all, ca := expiry(own, bundle); all.Year() != want || ca.Year() != wantCA {
			t.Errorf("%s: expires in %d and its CA in %d, want %d and %d", name, all.Year(), ca.Year(), want, wantCA)
		}
	}
}
