// Package guidetest executes the Kubernetes guide in the cluster that ../with-cluster starts.
package guidetest

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

const (
	repository = "../../../.."
	timeout    = 6 * time.Minute // longer than Helm's
)

// terminal runs commands in a directory that looks like a clone of the repository. It also has the
// guide's values, as my-values.yaml.
type terminal struct {
	*testing.T
	namespace string
	guide     *guide
	dir       string
}

// in returns a terminal with its own directory, whose commands use a namespace by default.
func (t terminal) in(namespace string) terminal {
	t.namespace, t.dir = namespace, t.TempDir()
	deploy, err := filepath.Abs(repository + "/deploy")
	t.check(err)
	t.check(os.Symlink(deploy, t.path("deploy")))
	t.write("my-values.yaml", t.block("Authentication and permissions", "policy:"))
	t.write("namespace.yaml", "apiVersion: v1\nkind: Namespace\nmetadata: {name: "+namespace+", labels: {pod-security.kubernetes.io/enforce: restricted}}")
	t.sh("cp " + os.Getenv("KUBECONFIG") + " kubeconfig; kubectl config set-context --current --namespace=" + namespace)
	t.sh("kubectl apply -f namespace.yaml; kubectl -n orders wait serviceaccount/default --for=create")
	t.sh("kubectl -n orders create token default --audience=leasenode >token")
	return t
}

func (t terminal) run(name string, test func(terminal)) bool {
	return t.Run(name, func(sub *testing.T) {
		t.T = sub
		test(t)
	})
}

// try runs a script until a command fails, and returns its output.
func (t terminal) try(script string) (string, error) {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", script)
	cmd.Dir = t.dir
	cmd.WaitDelay = 10 * time.Second
	cmd.Env = append(os.Environ(), "KUBECONFIG="+t.path("kubeconfig"), "LEASENODE_ENDPOINTS="+t.endpoint())
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// sh requires a script to succeed.
func (t terminal) sh(script string) string {
	t.Helper()
	t.Logf("%s $ %s", time.Now().Format(time.TimeOnly), script)
	out, err := t.try(script)
	if err != nil {
		state, _ := t.try("kubectl get pods,jobs,pvc; kubectl events --types=Warning | tail; kubectl logs --selector app.kubernetes.io/instance --all-containers --prefix")
		t.Fatalf("%v\n%s\n\n%s", err, out, state)
	}
	return out
}

// fails requires a script to fail with reason in its output.
func (t terminal) fails(reason, script string) {
	t.Helper()
	if out, err := t.try(script); err == nil || !strings.Contains(strings.ToLower(out), reason) {
		t.Fatalf("%s: want a failure with %q, got %v\n%s", script, reason, err, out)
	}
}

// await repeats a script until it succeeds with want in its output.
func (t terminal) await(want, script string) {
	t.Helper()
	t.Logf("waiting for %q from: %s", want, script)
	for deadline := time.Now().Add(timeout); ; time.Sleep(time.Second) {
		out, err := t.try(script)
		if err == nil && strings.Contains(out, want) {
			return
		}
		if time.Now().After(deadline) {
			t.Fatalf("%v\n%s", err, out)
		}
	}
}

// unchanged requires the output of a script to be the same before and after action.
func (t terminal) unchanged(script string, action func()) {
	t.Helper()
	before := t.sh(script)
	action()
	if after := t.sh(script); after != before || before == "" {
		t.Fatalf("%s: got %q, then %q", script, before, after)
	}
}

// saveSecret writes the Secret leasenode-NAME-tls to the directory NAME.
func (t terminal) saveSecret(name string) {
	t.Helper()
	t.sh(strings.ReplaceAll(`mkdir -p NAME; kubectl get secret leasenode-NAME-tls --template '{{range $k, $v := .data}}{{println $k $v}}{{end}}' |
		while read -r file data; do base64 -d <<<"$data" >NAME/$file; done`, "NAME", name))
}

func (t terminal) endpoint() string { return "leasenode." + t.namespace + ".svc:7201" }

func (t terminal) path(name string) string { return filepath.Join(t.dir, name) }

func (t terminal) write(name, text string) { t.check(os.WriteFile(t.path(name), []byte(text), 0o600)) }

// read returns a file of the repository.
func (t terminal) read(name string) string {
	text, err := os.ReadFile(filepath.Join(repository, name))
	t.check(err)
	return string(text)
}

func (t terminal) check(err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
