package charttest

import (
	"crypto/tls"
	"crypto/x509"
	"net/http"
	"testing"
	"time"

	batch "k8s.io/api/batch/v1"
)

func secure() values {
	on := func() values { return values{"enabled": true} }
	return values{"tls": on(), "backup": on(), "serviceMonitor": on(), "policy": values{"rules": []any{
		values{"identities": []any{"system:serviceaccount:default:orders"}, "permissions": []any{"hold"}, "keys": []any{"orders/*"}},
	}}}
}

func TestSecureChartSeparatesIdentities(t *testing.T) {
	m := newMachine(t, secure())
	node := m.startCluster(t)[0]
	m.runJob(t, only[*batch.CronJob](t, m.objects).Spec.JobTemplate.Spec.Template, t.TempDir())
	for name, want := range map[string]int{"metrics": http.StatusOK, "backup": http.StatusForbidden, "server": http.StatusForbidden} {
		secret := m.secrets["leasenode-"+name+"-tls"]
		mustFail(t, "does not have permission", clientEnv(t, secret, m.addrs["api"][0]), "acquire", "orders/7", "--owner=a")
		response, err := httpClient(t, secret, m.name).Get(node.url + "/metrics")
		check(t, err)
		check(t, response.Body.Close())
		if response.StatusCode != want {
			t.Errorf("metrics as %s: %s, want %d", name, response.Status, want)
		}
		if secret["ca.crt"] == m.secrets["leasenode-peer-tls"]["ca.crt"] {
			t.Errorf("%s shares the CA of the peers", name)
		}
	}
}

// startCluster starts and initializes three pods, and waits until they are ready.
func (m *machine) startCluster(t *testing.T) []*process {
	t.Helper()
	nodes := []*process{m.start(t, 0), m.start(t, 1), m.start(t, 2)}
	m.exec(t, 0, "init")
	for _, node := range nodes {
		node.await(t, m.container.ReadinessProbe.HTTPGet.Path)
	}
	return nodes
}

func clientEnv(t *testing.T, secret files, endpoint string) []string {
	t.Helper()
	dir := secret.write(t, t.TempDir())
	return []string{
		"LEASENODE_ENDPOINTS=" + endpoint, "LEASENODE_TLS_CA=" + dir + "/ca.crt",
		"LEASENODE_TLS_CERT=" + dir + "/tls.crt", "LEASENODE_TLS_KEY=" + dir + "/tls.key",
	}
}

func httpClient(t *testing.T, secret files, serverName string) *http.Client {
	t.Helper()
	pair, err := tls.X509KeyPair([]byte(secret["tls.crt"]), []byte(secret["tls.key"]))
	check(t, err)
	config := &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: x509.NewCertPool(), ServerName: serverName}
	config.RootCAs.AppendCertsFromPEM([]byte(secret["ca.crt"]))
	return &http.Client{Timeout: time.Minute, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
}
