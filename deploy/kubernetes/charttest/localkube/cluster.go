// Package localkube runs Kubernetes for a test, on a Linux host without a container runtime.
//
// etcd, kube-apiserver, kube-controller-manager and kube-scheduler are the real programs, with RBAC
// and the restricted Pod Security Standard. This package stands in for the kubelet, cluster DNS,
// kube-proxy, a volume provisioner and cert-manager. They serve only the default namespace, and
// enforce no network policies, resource limits, seccomp profiles or volume access modes.
package localkube

import (
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	core "k8s.io/api/core/v1"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

const (
	serviceRange = "10.0.0.0/24"
	apiIP        = "10.0.0.1"
	dnsIP        = "10.0.0.10"
	hostIP       = "10.1.0.1" // pods get the addresses that follow it
	domain       = "default.svc.cluster.local"

	isolatedEnv = "LOCALKUBE_ISOLATED"
	interval    = 200 * time.Millisecond
)

// Image is what every container runs, whichever image it names.
type Image struct {
	Binary     string   // path on the host
	Entrypoint string   // path of the binary in a container
	Env        []string // NAME=VALUE
}

// Cluster is a running cluster of five hosts. The test and its subprocesses can reach pods and
// Services by name, and KUBECONFIG gives them an administrator's access.
type Cluster struct {
	// TokenKey signs service account tokens.
	TokenKey *rsa.PrivateKey

	t          *testing.T
	dir, token string
	client     *http.Client
	workers    sync.WaitGroup // stop with t.Context
	secrets    *cache[core.Secret]
}

// Available returns an error if this host lacks a program or a privilege that Run needs.
func Available() error {
	for _, name := range []string{"etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "helm"} {
		if _, err := exec.LookPath(name); err != nil {
			return err
		}
	}
	return shell(`unshare --mount --net --pid --fork --mount-proc sh -ec 'ip link add type bridge; ip link add type veth'`)
}

// Run calls test with a new cluster. It runs the top-level test t again in a subprocess with its own
// network, mount and PID namespaces, so that no port conflicts and nothing outlives the test.
func Run(t *testing.T, image Image, test func(*Cluster)) {
	if os.Getenv(isolatedEnv) != "" {
		test(start(t, image))
		return
	}
	args := []string{"--pdeathsig=KILL", "unshare", "--mount", "--net", "--pid", "--kill-child", "--mount-proc", os.Args[0]}
	flag.Visit(func(f *flag.Flag) {
		if !strings.HasPrefix(f.Name, "test.") {
			args = append(args, fmt.Sprintf("-%s=%s", f.Name, f.Value))
		}
	})
	_, subtests, _ := strings.Cut(flag.Lookup("test.run").Value.String(), "/")
	cmd := exec.CommandContext(t.Context(), "setpriv", append(args, "-test.v", "-test.run=^"+t.Name()+"$/"+subtests)...)
	cmd.Env = append(os.Environ(), isolatedEnv+"=1", "NO_PROXY=*", "no_proxy=*")
	cmd.Stdout = t.Output()
	cmd.Stderr = cmd.Stdout
	if err := cmd.Run(); err != nil {
		t.Fatal(err)
	}
}

func start(t *testing.T, image Image) *Cluster {
	c := &Cluster{t: t, dir: t.TempDir(), token: rand.Text()}
	c.check(os.Mkdir(c.path("logs"), 0o755))
	t.Cleanup(func() {
		c.workers.Wait()
		if t.Failed() {
			c.report()
		}
	})
	c.createNetwork()
	serving := c.createCredentials()
	c.startControlPlane()
	c.secrets = watch[core.Secret](c, coreAPI+"secrets")
	startServices(c)
	startProvisioner(c)
	startCertManager(c)
	startKubelet(c, image, serving)
	c.await(coreAPI + "serviceaccounts/default")
	return c
}

// createCredentials returns the certificate of the API server, which the kubelet also uses.
func (c *Cluster) createCredentials() tls.Certificate {
	secret, err := certificateSpec{
		IsCA: true, CommonName: "kubernetes", IPAddresses: []net.IP{net.ParseIP(apiIP)},
		DNSNames: []string{"kubernetes.default.svc", "kubernetes." + domain},
	}.sign(nil)
	c.check(err)
	pair, err := secret.keyPair()
	c.check(err)
	roots := x509.NewCertPool()
	roots.AddCert(pair.Leaf)
	c.client = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, ForceAttemptHTTP2: true}}

	c.TokenKey, err = rsa.GenerateKey(rand.Reader, 2048)
	c.check(err)
	secret["sa.key"] = encodePEM("RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(c.TokenKey))
	secret["tokens"] = []byte(c.token + ",admin,admin,system:masters")
	secret["kubeconfig"] = fmt.Appendf(nil, `
clusters: [{name: local, cluster: {server: "https://%s", certificate-authority: ca.crt}}]
users: [{name: admin, user: {token: %q}}]
contexts: [{name: local, context: {cluster: local, user: admin}}]
current-context: local`, apiIP, c.token)
	c.check(secret.write(c.dir))
	c.t.Setenv("KUBECONFIG", c.path("kubeconfig"))
	c.t.Setenv("KUBECACHEDIR", c.path("cache"))
	return pair
}

func (c *Cluster) startControlPlane() {
	c.daemon("etcd", "--unsafe-no-fsync")
	c.daemon("kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", "--bind-address="+apiIP, "--secure-port=443",
		"--advertise-address="+hostIP, "--service-cluster-ip-range="+serviceRange,
		"--tls-cert-file=tls.crt", "--tls-private-key-file=tls.key", "--token-auth-file=tokens", "--authorization-mode=RBAC",
		"--service-account-issuer=https://kubernetes."+domain, "--service-account-jwks-uri=https://"+apiIP+"/openid/v1/jwks",
		"--service-account-key-file=sa.key", "--service-account-signing-key-file=sa.key",
		// The kubelet sends no heartbeats, and serves exec over WebSocket instead of SPDY.
		"--disable-admission-plugins=TaintNodesByCondition", "--feature-gates=TranslateStreamCloseWebsocketRequests=false")
	c.await("/readyz")
	c.await(coreAPI)
	labels := object{"pod-security.kubernetes.io/enforce": "restricted"}
	c.check(c.call("PATCH", coreAPI, object{"metadata": object{"labels": labels}}, nil))
	common := []string{"--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"}
	c.daemon("kube-scheduler", common...)
	c.daemon("kube-controller-manager", append(common, "--root-ca-file=ca.crt", "--controllers=*,-node-lifecycle-controller")...)
}

// daemon runs a program until the test ends. It restarts the program, because the control plane
// exits if it starts too slowly.
func (c *Cluster) daemon(name string, args ...string) {
	c.reconcile(name, func() error {
		log, err := os.Create(c.path("logs", name))
		if err != nil {
			return err
		}
		defer log.Close()
		cmd := exec.CommandContext(c.t.Context(), name, args...)
		cmd.Dir, cmd.Stderr = c.dir, log
		return cmd.Run()
	})
}

func (c *Cluster) await(path string) {
	polltest.Eventually(c.t, 5*time.Minute, "GET "+path, func() bool {
		return sleep(c.t.Context(), interval) && c.call("GET", path, nil, nil) == nil
	})
}

// reconcile calls step repeatedly until the test ends.
func (c *Cluster) reconcile(name string, step func() error) {
	c.workers.Go(func() {
		for sleep(c.t.Context(), interval) {
			c.retry(c.t.Context(), name, step)
		}
	})
}

// retry calls step until it succeeds or ctx ends, and reports whether it succeeded.
func (c *Cluster) retry(ctx context.Context, name string, step func() error) bool {
	for last := ""; ; {
		err := step()
		if err == nil || !sleep(ctx, interval) {
			return err == nil
		}
		if err.Error() != last {
			last = err.Error()
			c.t.Logf("%s: %s", name, last)
		}
	}
}

// report prints the end of the latest logs.
func (c *Cluster) report() {
	cmd := exec.Command("sh", "-c", "tail -n 12 $(ls -t | head -n 14) | cut -c -400")
	cmd.Dir = c.path("logs")
	out, _ := cmd.CombinedOutput()
	c.t.Logf("%s", out)
}

func (c *Cluster) path(names ...string) string { return filepath.Join(c.dir, filepath.Join(names...)) }

func (c *Cluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// sleep returns false if ctx ends first.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

func shell(script string, args ...string) error {
	if out, err := exec.Command("sh", append([]string{"-ec", script, "sh"}, args...)...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return nil
}
