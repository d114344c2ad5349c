package guidetest

import (
	"crypto"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"strings"
	"time"
)

// guide_test.go explains the helpers. The files come from two of them: t.saveSecret(NAME) writes one of the chart's
// certificates to the directory NAME, and t.in has written a service account's token to the file "token".

const acquire = "leasenode acquire --timeout=1m --tls-ca=server/ca.crt --owner=a "

// testSecureInstall installs the chart with the guide's policy and every optional identity.
func testSecureInstall(t terminal) {
	t.sh(install + "--values my-values.yaml --set backup.enabled=true,serviceMonitor.enabled=true,prometheusRule.enabled=true")
	t.expectVoters(3)
	t.backUp()
	t.fails("violates podsecurity", "kubectl run unrestricted --image=leasenode")
	for _, name := range []string{"peer", "server", "metrics", "backup"} {
		t.saveSecret(name)
	}
	t.run("certificates", testCertificates)
	t.run("tokens", testTokens)
	t.follow("Uninstall", "helm uninstall")
}

// testCertificates uses three of the chart's certificates as a client. None may come from the CA of the peer port, and
// none may acquire a key. Only the one for metrics may read the metrics.
func testCertificates(t terminal) {
	for name, want := range map[string]struct{ acquireError, metricsStatus string }{
		"metrics": {"does not have permission", "200"},
		"backup":  {"does not have permission", "403"},
		"server":  {"unauthenticated", "401"}, // it has no common name, and so no identity
	} {
		t.fails("differ", "cmp peer/ca.crt "+name+"/ca.crt")
		t.fails(want.acquireError, fmt.Sprintf(acquire+"orders/7 --tls-cert=%s/tls.crt --tls-key=%[1]s/tls.key", name))
		t.await(want.metricsStatus, fmt.Sprintf(
			"cd %s; curl -sS -o /dev/null -w '%%{http_code}' "+
				"--cacert ca.crt --cert tls.crt --key tls.key "+
				"--connect-to ::leasenode-0.%s.svc: https://leasenode:7301/metrics", name, t.namespace))
	}
}

// testTokens checks that the service account's token works only for its own keys, and that invalid tokens are rejected.
func testTokens(t terminal) {
	token := t.sh("cat token")
	t.sh(acquire + "orders/1 --token-file=token")
	t.fails("does not have permission", acquire+"billing/1 --token-file=token")

	// A harmless change leaves the token valid, which shows that resign itself does not spoil the tokens below.
	t.write("resigned", t.resign(token, "jti", "another"))
	t.sh(acquire + "orders/2 --token-file=resigned")
	for name, bad := range map[string]string{
		"expired":        t.resign(token, "exp", time.Now().Add(-time.Second).Unix()),
		"unsigned":       base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + strings.Split(token, ".")[1] + ".",
		"wrong-audience": t.sh("kubectl -n orders create token default --audience=other"),
		"wrong-issuer":   t.resign(token, "iss", "https://other.example"),
	} {
		t.write(name, bad)
		t.fails("unauthenticated", acquire+"orders/3 --token-file="+name)
	}
}

// resign changes a claim and signs the token with the API server's key. The test cannot simply request a token
// that expires soon, because the server issues none for less than ten minutes.
func (t terminal) resign(token, claim string, value any) string {
	t.Helper()
	parts := strings.Split(token, ".")
	payload, err := base64.RawURLEncoding.DecodeString(parts[1])
	t.check(err)
	var claims map[string]any
	t.check(json.Unmarshal(payload, &claims))
	claims[claim] = value
	payload, err = json.Marshal(claims)
	t.check(err)
	signed := parts[0] + "." + base64.RawURLEncoding.EncodeToString(payload)
	digest := sha256.Sum256([]byte(signed))
	block, _ := pem.Decode([]byte(t.sh("cat /etc/kubernetes/pki/sa.key")))
	key, err := x509.ParsePKCS1PrivateKey(block.Bytes)
	t.check(err)
	signature, err := rsa.SignPKCS1v15(nil, key, crypto.SHA256, digest[:])
	t.check(err)
	return signed + "." + base64.RawURLEncoding.EncodeToString(signature)
}
