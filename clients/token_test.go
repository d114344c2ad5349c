//go:build unix

package clients_test

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/issuertest"
)

// typeScriptCalls calls and watches for 12 s, and fails if either does.
const typeScriptCalls = `
import { readFile } from 'node:fs/promises';
import { Client } from './typescript/dist/index.js';
const client = new Client([process.argv[1]], { token: () => readFile(process.env.LEASENODE_TOKEN_FILE, 'utf8') });
(async () => { for await (const _ of client.watch({ prefix: 'jobs/' })); process.exit(1); })();
for (const end = Date.now() + 12000; Date.now() < end; await new Promise((next) => setTimeout(next, 100))) {
  await client.list();
}
process.exit(0);
`

// pythonHolds holds a lease for 12 s, and fails if it is fenced.
const pythonHolds = `
import os, pathlib, ssl, sys, leasenode
tls = ssl.create_default_context(cafile=os.environ["LEASENODE_TLS_CA"])
token = pathlib.Path(os.environ["LEASENODE_TOKEN_FILE"]).read_text
with leasenode.Client(sys.argv[1:], ssl=tls, token=token) as client:
    with leasenode.Holder(client, owner="w1").lock("jobs/leader") as lease:
        lease.wait(12)
`

func TestClientsRereadTheirToken(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for several tokens to expire")
	}
	const lifetime = 4 * time.Second
	issuer, dir := issuertest.Start(t), newAuthority(t)
	policy := filepath.Join(dir, "policy.yaml")
	noError(t, os.WriteFile(policy, []byte("rules: [{identities: [w1], permissions: [hold, read], keys: ['*']}]\n"+issuer.Policy), 0o600))
	token := issuer.Project("w1", lifetime)
	// run starts a node and passes its URL to use.
	run := func(name string, use func(t *testing.T, web string)) {
		t.Run(name, func(t *testing.T) {
			cluster, files := secureCluster(t, dir, "--policy", policy)
			t.Setenv("LEASENODE_TOKEN_FILE", token)
			t.Setenv("LEASENODE_TLS_CA", files.CA)
			t.Setenv("NODE_EXTRA_CA_CERTS", files.CA)
			use(t, "https://"+cluster.Nodes[0].WebAddr)
		})
	}
	run("Python", func(t *testing.T, web string) { outputIn(t, ".", python(t, nil, "-c", pythonHolds, web)) })
	run("TypeScript", func(t *testing.T, web string) {
		if out, err := nodeCommand(t, "--input-type=module", "--eval", typeScriptCalls, web).CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	})
}
