package guidetest

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
)

// The scenarios share these helpers:
//
//	t.in(namespace)         creates a namespace, and returns a terminal that works in it
//	t.await(want, script)   repeats the script until it prints want
//	t.fails(want, script)   requires the script to fail, and to print want
//	t.inline(text)          returns text, after checking that the guide mentions it
//	t.unchanged(script, f)  requires the script to print the same before and after f
//	startHolders            starts two clients that hold a lease each; "undisturbed" means never fenced
//
// t.in also writes my-values.yaml, with the chart values from the guide's section "Authentication and permissions".
//
// Two scripts are used with t.unchanged. record prints the ConfigMap that identifies the initialized cluster. The
// output of existingPods changes if one of the first three pods is replaced or restarted.

const (
	chart   = " leasenode deploy/kubernetes/chart --set image.repository=$REGISTRY/leasenode "
	install = "helm install" + chart + "--wait --wait-for-jobs "
	upgrade = "helm upgrade" + chart + "--wait --wait-for-jobs "
	rollout = "kubectl rollout status statefulset/leasenode"
	cli     = "kubectl exec leasenode-0 -c leasenode -- /leasenode "

	setupJob     = " --selector app.kubernetes.io/name=leasenode-setup"
	awaitSetup   = "kubectl wait job --timeout=5m" + setupJob + " --for=condition="
	loseVolumes  = "kubectl delete statefulset,pvc --selector app.kubernetes.io/name=leasenode"
	record       = "kubectl get configmap leasenode-cluster -o jsonpath={.data}"
	existingPods = "kubectl get pod leasenode-{0,1,2} -o jsonpath='{.items[*].metadata.uid} {..restartCount}'"
)

// TestGuide executes the code blocks in the guide. Each scenario has its own namespace.
//
// For example, t.follow("Uninstall", "helm uninstall") runs the block under the heading "Uninstall" that contains
// "helm uninstall". t.block only returns such a block, and t.sh runs any script.
func TestGuide(test *testing.T) {
	if os.Getenv("DISPOSABLE_KUBERNETES") == "" {
		test.Skip("run make test-kubernetes")
	}
	t := terminal{T: test}
	t.guide = parseGuide(t.read("deploy/kubernetes/README.md"))
	// Count these two blocks as covered without running them: they need a registry. The cluster has images of the same
	// files instead.
	t.block("Deploy on Kubernetes", "docker push")
	t.block("Deploy a service", "docker push")
	// Create the namespace of the service account with which the holders log in.
	t.in("orders")

	t.run("disruptions", func(t terminal) { testDisruptions(t.in("default")) }) // alone, because it measures time
	t.run("leader", func(t terminal) { testLeader(t.in("leader")) })            // alone, because no request may time out
	t.run("procedures", func(t terminal) {
		for name, scenario := range map[string]func(terminal){
			"helm":               testHelm,
			"rendered-manifests": testRenderedManifests,
			"plain-manifests":    testPlainManifests,
			"secure-install":     testSecureInstall,
			"growing-again":      testGrowingAgain,
			"enabling-tls":       testEnablingTLS,
			"without-a-backup":   testRecoveryWithoutBackup,
		} {
			t.run(name, func(t terminal) {
				t.Parallel()
				scenario(t.in(name))
			})
		}
	})
	t.run("every block ran", testEveryBlockRan)
}

// testHelm installs, scales and restores a cluster. It then reinstalls on the same volumes, which must keep the epochs,
// and finally loses the volumes.
func testHelm(t terminal) {
	// Install. An upgrade must not initialize the cluster again.
	t.follow("Deploy on Kubernetes", "helm install")
	t.await("leasenode-2", t.block("Deploy on Kubernetes", "kubectl logs"))
	t.expectVoters(3)
	t.unchanged(record, func() { t.sh(upgrade + "--values my-values.yaml") })
	h := startHolders(t, t.serviceAccount())

	// Scale up, restore a backup, and scale down. Only the restore may interrupt the holders.
	scale := func(n int) {
		t.unchanged(existingPods, func() { t.follow("Scale the cluster", fmt.Sprint("replicas=", n)) })
		t.expectVoters(n)
		h.expectUndisturbed()
	}
	scale(5)
	t.follow("Backups", "backup.enabled")
	t.sh(strings.ReplaceAll(t.block("Restore a backup", "backup.restore"), "NAME.backup", t.backUp()))
	t.expectVoters(5)
	h.expectHigherEpochs()
	scale(3)

	// The guide's status command works.
	t.sh(t.inline("kubectl exec leasenode-0 -- /leasenode status"))
	h.expectUndisturbed()

	t.unchanged(record, func() {
		// Reinstall on the same volumes.
		t.follow("Uninstall", "helm uninstall")
		t.sh(install + "--values my-values.yaml")
		h.expect("no lower epoch", func(before, now tenure) bool { return now.epoch >= before.epoch })
		h.stop()

		// Lose the volumes. The next upgrade must not create an empty cluster.
		t.sh(loseVolumes)
		t.sh("helm upgrade leasenode deploy/kubernetes/chart --reuse-values")
		t.expectNoInitialization()
	})
	t.follow("Uninstall", "helm uninstall")
	t.startOver()
}

// testRenderedManifests checks that scaling and restoring also work without a Helm release. It "syncs" as a GitOps tool
// does: it renders the chart, and applies the result with kubectl. The certificates come from the user's own issuer.
func testRenderedManifests(t terminal) {
	t.write("issuer.yaml", `# A CA that is not part of the release.
{apiVersion: cert-manager.io/v1, kind: Issuer, metadata: {name: root}, spec: {selfSigned: {}}}
---
{apiVersion: cert-manager.io/v1, kind: Certificate, metadata: {name: my-ca}, spec: {isCA: true, commonName: my-ca, secretName: my-ca, issuerRef: {name: root}}}
---
{apiVersion: cert-manager.io/v1, kind: Issuer, metadata: {name: my-ca}, spec: {ca: {secretName: my-ca}}}`)
	t.sh("kubectl apply -f issuer.yaml")
	apply := func(values string) {
		t.sh("helm template" + chart + "--values my-values.yaml --set tls.issuerRef.name=my-ca,backup.enabled=true," + values + " >rendered.yaml")
		t.sh("kubectl apply -f rendered.yaml --prune --selector app.kubernetes.io/instance=leasenode")
	}
	sync := func(replicas int, values string) {
		apply(fmt.Sprintf("replicas=%d,%s", replicas, values))
		t.sh(awaitSetup + "complete")
		t.expectVoters(replicas)
	}

	// Install, sync without a change, and scale up and down. Nothing may disturb the holders.
	sync(3, "")
	h := startHolders(t, t.serviceAccount())
	t.unchanged(record+"; "+existingPods, func() {
		for _, replicas := range []int{3, 5, 3} {
			sync(replicas, "")
			h.expectUndisturbed()
		}
	})

	// Lose the volumes. A sync must not create an empty cluster.
	backup := t.backUp()
	t.unchanged(record, func() {
		t.sh(loseVolumes + "; kubectl delete job" + setupJob)
		apply("")
		t.expectNoInitialization()
	})

	// A sync that names the backup restores it.
	t.sh(loseVolumes)
	sync(3, "backup.restore="+backup)
	h.expectHigherEpochs()
	h.stop()
	t.sh("kubectl delete -f rendered.yaml -f issuer.yaml")
	t.startOver()
}

// testPlainManifests checks that applying the manifests again changes nothing, even if the setup job has to recreate
// its ConfigMap.
func testPlainManifests(t terminal) {
	apply := func() {
		t.follow("Deploy on Kubernetes", "kubectl apply")
		t.sh(awaitSetup + "complete")
		t.expectVoters(3)
	}
	apply()
	h := startHolders(t, credentials{})
	t.unchanged(record+"; "+existingPods, func() {
		apply()
		t.sh("kubectl delete configmap leasenode-cluster; kubectl delete job" + setupJob)
		apply()
	})

	// The same command installs the manifest for backups.
	t.sh(strings.ReplaceAll(t.block("Deploy on Kubernetes", "kubectl apply"), "leasenode.yaml", t.inline("backup.yaml")))
	t.backUp()
	h.expectUndisturbed()
	h.stop()
	t.sh("kubectl delete --filename=deploy/kubernetes/manifests/{leasenode,backup}.yaml")
	t.startOver()
}

// testGrowingAgain checks that removed members can return after a scale-down, and that a member whose volume is
// replaced becomes a voter again. Neither may restart the first three pods.
func testGrowingAgain(t terminal) {
	t.sh(install + "--atomic --values my-values.yaml --set replicas=5,backup.enabled=true")
	t.unchanged(record+"; "+existingPods, func() {
		t.follow("Scale the cluster", "replicas=3")
		t.follow("Scale the cluster", "replicas=5")
		t.sh(strings.ReplaceAll(t.block("Replace a lost volume", "pvc/"), "leasenode-0", "leasenode-4"))
		t.await("leasenode-4 is a voter", "kubectl logs leasenode-4 -c join")
		t.expectVoters(5)
	})
	t.follow("Uninstall", "helm uninstall")
	t.startOver()
}

// testEnablingTLS checks that a lease survives the two upgrades that enable TLS on a running cluster. It acquires the
// lease with the CLI, for an hour, because a holder would have to be reconfigured midway.
func testEnablingTLS(t terminal) {
	t.sh(install + "--set allowUnauthenticated=true")
	t.sh(cli + "acquire orders/7 --owner worker-1 --ttl 1h")
	t.sh(upgrade + "--reuse-values --set tls.enabled=true,tls.migrating=true")
	t.sh(upgrade + "--values my-values.yaml")
	t.fails("worker-1", cli+"acquire orders/7 --owner worker-2")
	t.follow("Uninstall", "helm uninstall")
	t.startOver()
}

// testRecoveryWithoutBackup deletes a cluster's volumes, and replaces it with an empty cluster. The holders must get
// higher epochs than before.
func testRecoveryWithoutBackup(t terminal) {
	t.sh(install + "--values my-values.yaml --set replicas=1")
	h := startHolders(t, t.serviceAccount())
	lostID := t.sh("kubectl get configmap leasenode-cluster -o jsonpath={.data.init}") // the cluster ID
	// This block of the guide also deletes the volumes.
	holdOff := strings.ReplaceAll(t.inline("--set 'backup.restoreArgs={--hold-off=24h}'"), "24h", "1m")
	t.sh(strings.ReplaceAll(t.block("Restore a backup", "backup.restore"), "restore=NAME.backup", "restoreEmpty="+lostID+" "+holdOff))
	h.expectHigherEpochs()
	h.stop()
	t.follow("Uninstall", "helm uninstall")
	t.startOver()
}

// backUp runs the guide's backup job, and returns the name of the file that it wrote.
func (t terminal) backUp() string {
	t.Helper()
	out := t.follow("Backups", "kubectl create job")
	name := regexp.MustCompile(`[\w.-]+\.backup\b`).FindString(out)
	if name == "" {
		t.Fatalf("the job logged no file name:\n%s", out)
	}
	return name
}

// startOver deletes the volumes, and waits until no pod, volume or job is left.
func (t terminal) startOver() {
	t.Helper()
	t.follow("Uninstall", "kubectl delete pvc")
	t.await("No resources found", "kubectl get pods,pvc,jobs")
}

// expectVoters waits for n members, all of them voters with a ready pod.
func (t terminal) expectVoters(n int) {
	t.Helper()
	t.sh(rollout)
	const count = `awk '/^leasenode-[0-9] / { m++; if (/ (leader|follower) /) v++ } END { print m " members, " v " voters" }'`
	t.await(fmt.Sprintf("%d members, %[1]d voters", n), cli+"member list | "+count) // the node may be a lagging follower
}

// expectNoInitialization checks that, after the loss of all volumes, the setup job fails and asks for a restore. A new,
// empty cluster would repeat epochs.
func (t terminal) expectNoInitialization() {
	t.Helper()
	t.sh(awaitSetup + "failed")
	t.await("restore", t.block("Deploy on Kubernetes", "kubectl logs"))
	t.fails("init", cli+"acquire orders/7 --owner worker-1")
}
