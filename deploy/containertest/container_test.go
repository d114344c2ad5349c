package containertest_test

import (
	"crypto/rand"
	"os/exec"
	"strings"
	"testing"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

const dataDir = "/var/lib/leasenode"

// container is a node, n1, in a container of its own.
type container struct{ id string }

// startNode runs a single-node cluster. more holds additional "docker run" arguments.
func startNode(t *testing.T, more ...string) container {
	t.Helper()
	args := append([]string{
		"run", "--detach", "--read-only", "--hostname", "n1", "--env", "LEASENODE_ALLOW_UNAUTHENTICATED=true",
		"--env", "LEASENODE_ID=n1", "--env", "LEASENODE_PEER_ADDR=n1:7101", "--env", "LEASENODE_API_ADDR=n1:7201", "--env", "LEASENODE_CLUSTER=n1=n1:7101",
	}, append(more, "leasenode")...)
	c := container{docker(t, args...)}
	t.Cleanup(func() { docker(t, "rm", "--force", "--volumes", c.id) })
	return c
}

func (c container) initCluster(t *testing.T) {
	t.Helper()
	docker(t, "exec", c.id, "/leasenode", "init", "--timeout", waitTimeout.String())
}

// awaitLog waits until the node has written text.
func (c container) awaitLog(t *testing.T, text string) {
	t.Helper()
	c.eventually(t, "it logs: "+text, func() bool {
		running := c.inspect(t, "Running") == "true"
		logged := strings.Contains(docker(t, "logs", c.id), text)
		if !running && !logged {
			t.Fatalf("the container exited without logging %q:\n%s", text, docker(t, "logs", c.id))
		}
		return logged
	})
}

func (c container) eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	if !polltest.Until(waitTimeout, condition) {
		t.Fatalf("timed out after %v: %s\n%s", waitTimeout, what, docker(t, "logs", c.id))
	}
}

// inspect returns a field of the container's state.
func (c container) inspect(t *testing.T, field string) string {
	t.Helper()
	return docker(t, "inspect", "--format", "{{.State."+field+"}}", c.id)
}

func TestImageHasLicenseAndNotices(t *testing.T) {
	needEngine(t)
	id := docker(t, "create", "leasenode")
	t.Cleanup(func() { docker(t, "rm", id) })
	for file, want := range map[string]string{"LICENSE": "Apache License", "THIRD_PARTY_NOTICES": "github.com/hashicorp/raft@"} {
		if archive := docker(t, "cp", id+":/usr/share/doc/leasenode/"+file, "-"); !strings.Contains(archive, want) {
			t.Errorf("the image's %s lacks %q", file, want)
		}
	}
}

// TestVolumes checks the error messages for unusable volumes.
func TestVolumes(t *testing.T) {
	needEngine(t)
	used := docker(t, "volume", "create")
	t.Cleanup(func() { docker(t, "volume", "rm", used) })
	other := startNode(t, "--volume", used+":"+dataDir)
	other.initCluster(t)
	other.awaitLog(t, "became leader")
	docker(t, "stop", other.id)
	for name, c := range map[string]struct {
		more []string
		want string
	}{
		"none":                 {nil, "read-only file system: mount a writable volume there"},
		"read-only":            {[]string{"--volume", used + ":" + dataDir + ":ro"}, "read-only file system: mount a writable volume there"},
		"wrong owner":          {[]string{"--tmpfs", dataDir + ":mode=0755"}, "permission denied: the directory and its files must be owned by user 65532"},
		"wrong node":           {[]string{"--volume", used + ":" + dataDir, "--env", "LEASENODE_ID=n2", "--env", "LEASENODE_CLUSTER=n2=n1:7101"}, `belongs to node "n1", not "n2": use a separate directory for each node`},
		"full":                 {[]string{"--tmpfs", dataDir + ":uid=65532,size=512k"}, "disk full: waiting for free space"},
		"too small for a node": {[]string{"--tmpfs", dataDir + ":uid=65532,size=20m"}, "free some space"},
	} {
		t.Run(name, func(t *testing.T) { startNode(t, c.more...).awaitLog(t, c.want) })
	}
}

// TestUninitializedContainerIsLive checks that an uninitialized node passes its health check, detects
// the memory limit and stops cleanly.
func TestUninitializedContainerIsLive(t *testing.T) {
	needEngine(t)
	c := startNode(t, "--tmpfs", dataDir+":uid=65532", "--memory", "200m", "--env", "LEASENODE_CLUSTER=n1=n1:7101,n2=n2:7101,n3=n3:7101")
	c.awaitLog(t, "limit_mib=200 gomemlimit_mib=180 calls_mib=100")
	c.awaitLog(t, `this node is not initialized: waiting_for="n2, n3"`)
	c.eventually(t, "it is healthy", func() bool { return c.inspect(t, "Health.Status") == "healthy" })
	docker(t, "stop", c.id)
	if code := c.inspect(t, "ExitCode"); code != "0" {
		t.Errorf("exit code = %s, want 0", code)
	}
}

// TestDNSDelaysAndAddressChanges checks that a cluster bootstraps when names resolve late, and
// recovers when a quorum restarts with different IP addresses.
func TestDNSDelaysAndAddressChanges(t *testing.T) {
	needEngine(t)
	network := docker(t, "network", "create", "--internal", "leasenode-"+rand.Text())
	t.Cleanup(func() { docker(t, "network", "rm", network) })
	start := func(id string) container {
		return startNode(t, "--network", network, "--network-alias", id, "--hostname", id, "--volume", dataDir,
			"--env", "LEASENODE_ID="+id, "--env", "LEASENODE_PEER_ADDR="+id+":7101", "--env", "LEASENODE_API_ADDR="+id+":7201",
			"--env", "LEASENODE_CLUSTER=n1=n1:7101,n2=n2:7101,n3=n3:7101")
	}
	n1 := start("n1")
	n1.awaitLog(t, "this node is not initialized")
	n2 := start("n2")
	n3 := start("n3")
	n1.initCluster(t)
	awaitReady(t, n1, n2, n3)

	before := n2.address(t)
	docker(t, "stop", n2.id, n3.id)
	// The engine assigns the lowest free address, so the containers swap addresses.
	docker(t, "start", n3.id)
	docker(t, "start", n2.id)
	if n2.address(t) == before {
		t.Skip("the engine reused the container's address")
	}
	awaitReady(t, n1, n2, n3)
}

func (c container) address(t *testing.T) string {
	t.Helper()
	return docker(t, "inspect", "--format", "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", c.id)
}

func awaitReady(t *testing.T, nodes ...container) {
	t.Helper()
	for _, c := range nodes {
		c.eventually(t, "it is ready", func() bool {
			return exec.CommandContext(t.Context(), "docker", "exec", c.id, "/leasenode", "health", "--ready").Run() == nil
		})
	}
}
