package failovertest

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/proctest"
)

// A host is a network namespace. Its name is also its ID, and the last byte of its address.
type host string

const (
	first  host = "11"
	second host = "12"
)

func (h host) ip() string { return "192.0.2." + string(h) }

// The test itself is the hosts' neighbor, and has these addresses.
const (
	neighborIP = "192.0.2.1"
	clusterIP  = "192.0.2.2"
	// otherClusterIP is for the control: hosts that use different clusters share no lease.
	otherClusterIP = "192.0.2.3"
)

const waitTimeout = 2 * time.Minute

// isolatedEnv is set for the run of a test that [isolate] starts.
const isolatedEnv = "FAILOVERTEST_ISOLATED"

func isolated() bool { return os.Getenv(isolatedEnv) != "" && os.Getpid() == 1 }

// install returns a directory with the binaries that the hosts run.
func install(t *testing.T) string {
	if isolated() {
		return ""
	}
	var binaries proctest.Binaries
	t.Cleanup(func() { must(t, binaries.Remove()) })
	bin := t.TempDir()
	must(t, os.Symlink(binaries.Leasenode(t), filepath.Join(bin, "leasenode")))
	if out, err := exec.CommandContext(t.Context(), "go", "build", "-o", bin, "../controller").CombinedOutput(); err != nil {
		t.Fatalf("build the controller: %v\n%s", err, out)
	}
	return bin
}

// isolate runs the test again in new namespaces, where it calls test. Its processes end with it.
func isolate(t *testing.T, bin string, test func(*network)) {
	if isolated() {
		test(newNetwork(t))
		return
	}
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), "unshare", "--map-root-user", "--net", "--mount", "--pid", "--kill-child",
		"--mount-proc", os.Args[0], "-test.v", "-test.run=^"+strings.ReplaceAll(t.Name(), "/", "$/^")+"$")
	cmd.Env = append(os.Environ(), isolatedEnv+"=1", "PATH="+bin+":"+os.Getenv("PATH")+":/usr/sbin")
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "--- PASS: "+t.Name()) {
		t.Errorf("in the namespaces: %v", err)
	}
	t.Log(string(out))
}

// A network is two hosts and a cluster on one bridge. The hosts share a directory.
type network struct {
	*testing.T
	dir string
	// journal has the output of both hosts, in the order in which they wrote it.
	journal *os.File
}

func newNetwork(t *testing.T) *network {
	n := &network{T: t, dir: t.TempDir()}
	var err error
	n.journal, err = os.OpenFile(filepath.Join(n.dir, "journal"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600)
	must(t, err)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(n.output())
		}
		_ = syscall.Kill(-1, syscall.SIGKILL) // the other processes of this PID namespace, which write to n.dir
	})

	n.sh("mount -t tmpfs tmpfs /run; ip link set lo up; ip link add name lan up type bridge")
	for _, ip := range []string{neighborIP, clusterIP, otherClusterIP} {
		n.sh("ip address add %s/24 dev lan", ip)
	}
	for _, h := range []host{first, second} {
		n.sh(`ip netns add %[1]s; ip netns set %[1]s %[1]s
			ip link add name to%[1]s up master lan type veth peer name eth0 address 02:00:00:00:00:%[1]s netns %[1]s
			ip -n %[1]s address add %[2]s/24 dev eth0; ip -n %[1]s link set eth0 up; ip -n %[1]s link set lo up`, h, h.ip())
	}
	n.startCluster(clusterIP)
	return n
}

func (n *network) startCluster(ip string) {
	n.sh(`leasenode serve --id n1 --data-dir %[1]s --api-addr %[1]s:7201 --peer-addr %[1]s:7101 \
		--cluster n1=%[1]s:7101 --allow-unauthenticated >%[1]s.log 2>&1 &
		timeout 60 sh -c 'until leasenode init --epoch-floor 0 --endpoints %[1]s:7201; do sleep 0.1; done'`, ip)
}

// sh runs a script on the neighbor, and returns its output.
func (n *network) sh(format string, args ...any) string {
	n.Helper()
	cmd := exec.Command("sh", "-ec", fmt.Sprintf(format, args...))
	cmd.Dir = n.dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		n.Fatalf("%s: %v\n%s", cmd, err, out)
	}
	return string(out)
}

// start starts a script on a host that uses the cluster at an IP address.
func (n *network) start(h host, cluster, script string) *exec.Cmd {
	cmd := exec.Command("ip", "netns", "exec", string(h), "sh", "-c", script)
	cmd.Dir = n.dir
	cmd.Env = append(os.Environ(), "HOST="+string(h), "KUBECONFIG=kubeconfig",
		"LEASENODE_ENDPOINTS="+cluster+":7201", "url=http://"+cluster+":7201")
	cmd.Stdout, cmd.Stderr = n.journal, n.journal
	must(n.T, cmd.Start())
	return cmd
}

// partition silently drops the cluster's packets to a host. The neighbor still reaches it.
func (n *network) partition(h host) (heal func()) {
	const rule = "ip rule %s from %s to %s blackhole"
	n.sh(rule, "add", clusterIP, h.ip())
	return func() { n.sh(rule, "del", clusterIP, h.ip()) }
}

func (n *network) processes(h host) []string { return strings.Fields(n.sh("ip netns pids %s", h)) }

// signalAll sends a signal to every process of a host.
func (n *network) signalAll(h host, signal syscall.Signal) {
	for _, process := range n.processes(h) {
		pid, err := strconv.Atoi(process)
		must(n.T, err)
		_ = syscall.Kill(pid, signal) // it may have exited
	}
}

func (n *network) output() string {
	text, err := os.ReadFile(n.journal.Name())
	must(n.T, err)
	return string(text)
}

// find returns the first group of each match in the journal.
func (n *network) find(pattern string) []string {
	var groups []string
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(n.output(), -1) {
		groups = append(groups, match[1])
	}
	return groups
}

func (n *network) write(name, text string) {
	must(n.T, os.WriteFile(filepath.Join(n.dir, name), []byte(text), 0o700))
}

func (n *network) await(what string, holds func() bool) {
	n.Helper()
	polltest.Eventually(n, waitTimeout, what, holds)
}

// section returns the code blocks of a section in a guide.
func (n *network) section(guide, heading string) []string {
	page, err := os.ReadFile(filepath.Join("../../../docs", guide))
	must(n.T, err)
	_, text, found := strings.Cut(string(page), "\n## "+heading+"\n")
	if !found {
		n.Fatalf("%s has no section %q", guide, heading)
	}
	text, _, _ = strings.Cut(text, "\n## ")
	var blocks []string
	for _, match := range regexp.MustCompile("(?s)```\\w+\n(.*?)```").FindAllStringSubmatch(text, -1) {
		blocks = append(blocks, match[1])
	}
	return blocks
}

// replace replaces text from a guide, which must be there.
func (n *network) replace(text, old, replacement string) string {
	if !strings.Contains(text, old) {
		n.Fatalf("no %q in:\n%s", old, text)
	}
	return strings.ReplaceAll(text, old, replacement)
}

// get returns the body of a successful response, or else "".
func get(url string) string {
	response, err := (&http.Client{Timeout: 5 * time.Second}).Get(url)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode != http.StatusOK {
		return ""
	}
	return string(body)
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
