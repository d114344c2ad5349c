package tlsfiles

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// A process has a chain of certificates, from its own (the leaf) through any intermediates, and a bundle of root CAs.
// expiry returns two times: when the first certificate on the path from the leaf to a root expires, and the same
// without the leaf.
func TestExpiryCoversTheChain(t *testing.T) {
	// These constants name key pairs.
	const leaf, a, b, c = 0, 1, 2, 3
	// A certificate has the key subject, is signed by the key issuer, and expires in year.
	type spec struct{ subject, issuer, year int }
	key := func(n int) ed25519.PrivateKey { return ed25519.NewKeyFromSeed(append(make([]byte, 31), byte(n))) }
	issue := func(s spec) []byte {
		template := &x509.Certificate{IsCA: true, BasicConstraintsValid: true, NotAfter: time.Date(s.year, 1, 1, 0, 0, 0, 0, time.UTC)}
		der, err := x509.CreateCertificate(rand.Reader, template, template, key(s.subject).Public(), key(s.issuer))
		require.NoError(t, err)
		return der
	}
	// In each case, the certificate that must decide the result expires in the year want.
	const before, want, after = 2010, 2020, 2030
	for name, test := range map[string]struct{ chain, bundle []spec }{
		"leaf": {
			chain:  []spec{{leaf, a, want}},
			bundle: []spec{{a, a, after}},
		},
		"intermediate": {
			chain:  []spec{{leaf, a, after}, {a, b, want}},
			bundle: []spec{{b, b, after}},
		},
		"CA": { // only the root that has signed the leaf counts
			chain:  []spec{{leaf, a, after}},
			bundle: []spec{{b, b, before}, {a, a, want}, {c, c, after}},
		},
		"renewed CA": { // of two versions of that root, the longer-lived counts
			chain:  []spec{{leaf, a, after}},
			bundle: []spec{{a, a, want}, {a, a, before}},
		},
		"separate CA": { // if no root has signed the leaf, the longest-lived counts
			chain:  []spec{{leaf, a, after}},
			bundle: []spec{{b, b, want}, {c, c, before}},
		},
	} {
		var own tls.Certificate
		var bundle []*x509.Certificate
		for _, s := range test.chain {
			own.Certificate = append(own.Certificate, issue(s))
		}
		for _, s := range test.bundle {
			root, err := x509.ParseCertificate(issue(s))
			require.NoError(t, err)
			bundle = append(bundle, root)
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
