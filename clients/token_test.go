//go:build unix

package clients_test

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/issuertest"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// typeScriptCalls calls and watches for the given seconds, and fails if either does.
const typeScriptCalls = `
import { readFile } from 'node:fs/promises';
import { Client } from './typescript/dist/index.js';
const client = new Client([process.argv[1]], { token: () => readFile(process.env.LEASENODE_TOKEN_FILE, 'utf8') });
async function watchForever() {
  for await (const _ of client.watch({ prefix: 'jobs/' })) {}
  process.exit(1);
}
watchForever();
const end = Date.now() + 1000 * process.argv[2];
while (Date.now() < end) {
  await client.list();
  await new Promise((resolve) => setTimeout(resolve, 100));
}
process.exit(0);
`

// pythonHolds holds a lease for the given seconds, and fails if it is fenced.
const pythonHolds = `
import os, pathlib, ssl, sys, leasenode
tls = ssl.create_default_context(cafile=os.environ["LEASENODE_TLS_CA"])
token = pathlib.Path(os.environ["LEASENODE_TOKEN_FILE"]).read_text
with leasenode.Client(sys.argv[1:2], ssl=tls, token=token) as client:
    with leasenode.Holder(client, owner="w1").lock("jobs/leader") as lease:
        lease.wait(float(sys.argv[2]))
`

// Each client runs for three lifetimes of a token, while issuer.Project keeps replacing its token file. It succeeds
// only if it reads the file again.
func TestClientsRereadTheirToken(t *testing.T) {
	testsize.Full(t, "waits for several tokens to expire")
	issuer := issuertest.Start(t)
	dir := newAuthority(t)
	policy := filepath.Join(dir, "policy.yaml")
	require.NoError(t, os.WriteFile(policy, []byte("rules: [{identities: ['ci:w1'], permissions: [hold, read], keys: ['*']}]\n"+issuer.Policy), 0o600))
	// run starts a node and runs a client for three token lifetimes.
	run := func(name string, command func(t *testing.T, url, seconds string) *exec.Cmd) {
		t.Run(name, func(t *testing.T) {
			cluster, files := secureCluster(t, dir, "--policy", policy)
			t.Setenv("LEASENODE_TLS_CA", files.CA)
			t.Setenv("NODE_EXTRA_CA_CERTS", files.CA)
			try := func(lifetime time.Duration) ([]byte, error) {
				t.Setenv("LEASENODE_TOKEN_FILE", issuer.Project("ci:w1", lifetime))
				return command(t, "https://"+cluster.Nodes[0].APIAddr, fmt.Sprint(3*lifetime.Seconds())).CombinedOutput()
			}
			out, err := try(4 * time.Second)
			if err != nil && bytes.Contains(out, []byte("expired")) {
				// On a busy machine, a fresh token can expire in transit. A cached one fails with any lifetime.
				out, err = try(20 * time.Second)
			}
			if err != nil {
				t.Errorf("client failed: %v\n%s", err, out)
			}
		})
	}
	run("Python", func(t *testing.T, url, seconds string) *exec.Cmd {
		return python(t, nil, "-c", pythonHolds, url, seconds)
	})
	run("TypeScript", func(t *testing.T, url, seconds string) *exec.Cmd {
		return nodeCommand(t, "--input-type=module", "--eval", typeScriptCalls, url, seconds)
	})
}
