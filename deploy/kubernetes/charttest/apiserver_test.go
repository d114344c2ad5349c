package charttest

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"

	"github.com/leasenode/leasenode/internal/test/porttest"
)

func TestWithAPIServer(t *testing.T) {
	api := startAPIServer(t)
	v := secure()
	v["serviceAccountLogin"] = values{"enabled": true, "issuer": api.url}
	v["backup"] = values{"enabled": true, "restore": "a.backup"}
	m := newMachine(t, v)
	m.api = api
	for _, object := range m.objects {
		kind := object.GetObjectKind().GroupVersionKind()
		prefix := "/apis/"
		switch kind.Group {
		case "cert-manager.io", "monitoring.coreos.com":
			continue // their definitions are not installed
		case "":
			prefix = "/api/"
		}
		plural := strings.Replace(strings.ToLower(kind.Kind)+"s", "policys", "policies", 1)
		check(t, api.call("POST", prefix+kind.GroupVersion().String()+"/namespaces/default/"+plural, object, nil))
	}
	for _, name := range []string{"default", "orders"} {
		check(t, api.call("POST", namespacePath+"/serviceaccounts", values{"metadata": values{"name": name}}, nil))
	}
	t.Run("restricted", func(t *testing.T) { testAdmission(t, m) })
	t.Run("login", func(t *testing.T) { testLogin(t, m) })
}

// testAdmission creates pods as the controllers would: Pod Security does not reject templates.
func testAdmission(t *testing.T, m *machine) {
	labels := values{"pod-security.kubernetes.io/enforce": "restricted"}
	check(t, m.api.call("PUT", namespacePath, values{"metadata": values{"name": "default", "labels": labels}}, nil))
	set := only[*apps.StatefulSet](t, m.objects).Spec
	node, claim := set.Template.Spec.DeepCopy(), core.Volume{Name: set.VolumeClaimTemplates[0].Name}
	claim.PersistentVolumeClaim = &core.PersistentVolumeClaimVolumeSource{ClaimName: claim.Name}
	node.Volumes = append(node.Volumes, claim)
	create := func(pod *core.PodSpec) error {
		return m.api.call("POST", namespacePath+"/pods", values{"metadata": values{"generateName": "pod-"}, "spec": pod}, nil)
	}
	control := node.DeepCopy()
	control.Containers[0].SecurityContext.Capabilities = nil
	eventually(t, func() error { // admission sees the label through a cache
		if err := create(control); err == nil || !strings.Contains(err.Error(), "violates PodSecurity") {
			return fmt.Errorf("a pod with capabilities: %v", err)
		}
		return nil
	})
	check(t, create(node))
	check(t, create(&only[*batch.CronJob](t, m.objects).Spec.JobTemplate.Spec.Template.Spec))
	check(t, create(&only[*batch.Job](t, m.objects).Spec.Template.Spec))
}

func testLogin(t *testing.T, m *machine) {
	m.startCluster(t)
	as := func(token string) []string {
		dir := files{"token": token, "ca": m.secrets["leasenode-server-tls"]["ca.crt"]}.write(t, t.TempDir())
		return []string{"LEASENODE_ENDPOINTS=" + m.addrs["api"][0], "LEASENODE_TLS_CA=" + dir + "/ca", "LEASENODE_TOKEN_FILE=" + dir + "/token"}
	}
	token := m.api.token(t, "orders", "leasenode")
	mustRun(t, as(token), "acquire", "orders/1", "--owner=a")
	mustRun(t, as(m.api.resign(t, token, nil)), "acquire", "orders/2", "--owner=a")
	mustFail(t, "does not have permission", as(token), "acquire", "billing/1", "--owner=a")
	for name, bad := range map[string]string{
		"expired":        m.api.resign(t, token, values{"exp": time.Now().Add(-time.Second).Unix()}),
		"unsigned":       base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + strings.Split(token, ".")[1] + ".",
		"wrong audience": m.api.token(t, "orders", "other"),
		"wrong issuer":   m.api.resign(t, token, values{"iss": "https://other.example"}),
	} {
		t.Run(name, func(t *testing.T) { mustFail(t, "unauthenticated", as(bad), "acquire", "orders/3", "--owner=a") })
	}
}

const namespacePath = "/api/v1/namespaces/default"

// apiServer is a kube-apiserver with RBAC, without controllers or kubelets.
type apiServer struct {
	url, adminToken string
	secret          files
	key             *rsa.PrivateKey // signs service-account tokens
	client          *http.Client
}

func startAPIServer(t *testing.T) *apiServer {
	t.Helper()
	for _, name := range []string{"kube-apiserver", "etcd"} {
		if _, err := exec.LookPath(name); err != nil {
			t.Skipf("needs kube-apiserver and etcd: %v", err)
		}
	}
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	check(t, err)
	addrs := porttest.Addrs(t, 3)
	host, port, _ := strings.Cut(addrs[0], ":")
	a := &apiServer{url: "https://" + addrs[0], adminToken: rand.Text(), key: key, secret: newAuthority(t).sign(t, "node", "kubernetes", host)}
	a.client = httpClient(t, a.secret, host)
	dir := files{
		"sa.key": string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})),
		"tokens": a.adminToken + ",admin,admin,system:masters",
	}.write(t, a.secret.write(t, t.TempDir()))
	etcd := "http://" + addrs[1]
	daemon(t, dir, "etcd", "--listen-client-urls="+etcd, "--advertise-client-urls="+etcd, "--listen-peer-urls=http://"+addrs[2], "--unsafe-no-fsync")
	daemon(t, dir, "kube-apiserver", "--etcd-servers="+etcd, "--bind-address="+host, "--secure-port="+port,
		"--advertise-address=192.0.2.1", "--service-cluster-ip-range=10.0.0.0/24",
		"--tls-cert-file=tls.crt", "--tls-private-key-file=tls.key", "--token-auth-file=tokens", "--authorization-mode=RBAC",
		"--service-account-issuer="+a.url, "--service-account-jwks-uri="+a.url+"/openid/v1/jwks",
		"--service-account-key-file=sa.key", "--service-account-signing-key-file=sa.key")
	for _, path := range []string{"/readyz", namespacePath} {
		eventually(t, func() error { return a.call("GET", path, nil, nil) })
	}
	return a
}

// daemon runs a program until the test ends.
func daemon(t *testing.T, dir, name string, args ...string) {
	t.Helper()
	var log bytes.Buffer
	cmd := exec.CommandContext(t.Context(), name, args...)
	cmd.Dir, cmd.Stderr = dir, &log
	check(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Wait() // it was killed
		if t.Failed() {
			t.Logf("%s: ...%s", name, log.Bytes()[max(0, log.Len()-2000):])
		}
	})
}

func (a *apiServer) call(method, path string, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	request, err := http.NewRequest(method, a.url+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+a.adminToken)
	response, err := a.client.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err = io.ReadAll(response.Body)
	if response.StatusCode >= http.StatusBadRequest {
		return fmt.Errorf("%s %s: %s", method, path, body)
	}
	if err != nil || out == nil {
		return err
	}
	return json.Unmarshal(body, out)
}

// token requests a token, by default for the API server itself.
func (a *apiServer) token(t *testing.T, account, audience string) string {
	t.Helper()
	var response struct{ Status struct{ Token string } }
	request := values{"spec": values{"audiences": []string{cmp.Or(audience, a.url)}}}
	check(t, a.call("POST", namespacePath+"/serviceaccounts/"+account+"/token", request, &response))
	return response.Status.Token
}

// resign changes claims and signs them with the server's key. The server itself issues no token for
// less than ten minutes.
func (a *apiServer) resign(t *testing.T, token string, changes values) string {
	t.Helper()
	parts := strings.Split(token, ".")
	payload, err := base64.RawURLEncoding.DecodeString(parts[1])
	check(t, err)
	var claims values
	check(t, json.Unmarshal(payload, &claims))
	maps.Copy(claims, changes)
	payload, err = json.Marshal(claims)
	check(t, err)
	signed := parts[0] + "." + base64.RawURLEncoding.EncodeToString(payload)
	digest := sha256.Sum256([]byte(signed))
	signature, err := rsa.SignPKCS1v15(nil, a.key, crypto.SHA256, digest[:])
	check(t, err)
	return signed + "." + base64.RawURLEncoding.EncodeToString(signature)
}
