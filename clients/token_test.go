//go:build unix

package clients_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/certs"
	"github.com/leasenode/leasenode/internal/issuertest"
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

func TestClientsRereadTheirToken(t *testing.T) {
	if testing.Short() {
		t.Skip("waits for several tokens to expire")
	}
	const lifetime = 4 * time.Second
	issuer, dir := issuertest.Start(t), t.TempDir()
	ca, policy := filepath.Join(dir, certs.CAFile), filepath.Join(dir, "policy.yaml")
	cert, key := certs.Paths(dir, "n1")
	if err := errors.Join(
		certs.CreateCA(dir, time.Now()),
		certs.Issue(dir, certs.Request{Name: "n1", Hosts: []string{"127.0.0.1"}}, time.Now()),
		os.WriteFile(policy, []byte("rules: [{identities: [w1], rights: [hold, read], keys: ['*']}]\n"+issuer.Policy), 0o600),
	); err != nil {
		t.Fatal(err)
	}
	token := issuer.Project("w1", lifetime)
	// run starts a node and passes its addresses to use.
	run := func(name string, use func(t *testing.T, api, web string)) {
		t.Run(name, func(t *testing.T) {
			cluster := startSingleNode(t) // initialized without TLS
			cluster.KillAll()
			cluster.Flags = func(int) []string {
				return []string{"--policy", policy, "--tls-cert", cert, "--tls-key", key, "--tls-ca", ca, "--peer-tls-cert", cert, "--peer-tls-key", key, "--peer-tls-ca", ca}
			}
			cluster.Start(0)
			t.Setenv("LEASENODE_TOKEN_FILE", token)
			t.Setenv("LEASENODE_TLS_CA", ca)
			t.Setenv("NODE_EXTRA_CA_CERTS", ca)
			use(t, cluster.Endpoints()[0], "https://"+cluster.Nodes[0].WebAddr)
		})
	}
	keepsWorking := func(r *replica) {
		const working = "w1 works at epoch 1"
		r.await(working)
		for end := time.Now().Add(3 * lifetime); time.Now().Before(end); {
			if line := r.next(); line != working {
				r.t.Fatal(line)
			}
		}
	}
	run("leader.py", func(t *testing.T, _, web string) {
		keepsWorking(startPython(t, "python/leader.py", "python", "w1", []string{web}))
	})
	run("holder.py", func(t *testing.T, api, _ string) {
		keepsWorking(startPython(t, "python/holder.py", pythonModules(t), "w1", []string{api}))
	})
	run("TypeScript", func(t *testing.T, _, web string) {
		if out, err := command(t, "node", []string{"--eval", "URL.canParse('')"}, "--input-type=module", "--eval", typeScriptCalls, web).CombinedOutput(); err != nil {
			t.Errorf("%v\n%s", err, out)
		}
	})
}
