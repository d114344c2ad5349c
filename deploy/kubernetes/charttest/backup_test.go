package charttest

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// TestBackupsAreSavedAndRestored runs the pods of both jobs as processes, each with a cluster.
func TestBackupsAreSavedAndRestored(t *testing.T) {
	claim := t.TempDir()
	first := newMachine(t, values{"replicas": 1, "tls": values{"enabled": true}, "backup": values{"enabled": true, "keep": 1}})
	first.startSingle(t)
	first.exec(t, 0, "acquire", "orders/7", "--owner=worker-1")
	saving := only[*batch.CronJob](t, first.objects)
	for range 2 {
		first.runJob(t, saving.Spec.JobTemplate.Spec.Template, claim)
	}
	saved, err := os.ReadDir(claim)
	if err != nil || len(saved) != 1 {
		t.Fatalf("there are %v, %v", saved, err)
	}

	second := newMachine(t, values{"replicas": 1, "tls": values{"enabled": true}, "backup": values{
		"claimName": "old", "restore": saved[0].Name(), "restoreArgs": []any{"--no-holders-left"},
	}})
	second.startSingle(t)
	second.runJob(t, only[*batch.Job](t, second.objects).Spec.Template, claim)
	second.exec(t, 0, "acquire", "orders/7", "--owner=worker-2")
}

// runJob runs a pod's container with a directory instead of the claim.
func (m *machine) runJob(t *testing.T, pod core.PodTemplateSpec, claim string) {
	t.Helper()
	checkRestricted(t, pod)
	container := pod.Spec.Containers[0]
	places := strings.NewReplacer(container.VolumeMounts[0].MountPath, claim, configDir, m.mount(t, pod.Spec), m.name+":7201", m.addrs["api"][0])
	cmd := exec.CommandContext(t.Context(), programs.Leasenode(t))
	for _, arg := range container.Args {
		cmd.Args = append(cmd.Args, places.Replace(arg))
	}
	cmd.Env = []string{"TMPDIR=/none"} // the image has no such directory
	for _, v := range container.Env {
		cmd.Env = append(cmd.Env, v.Name+"="+places.Replace(v.Value))
	}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("%q: %v\n%s", cmd.Args, err, out)
	}
}

// TestBackupPodsAreClients checks that backup pods are not selected as nodes, and that the network
// policy admits them only as clients.
func TestBackupPodsAreClients(t *testing.T) {
	v := values{"backup": values{"enabled": true}, "networkPolicy": values{"clients": []any{values{"podSelector": values{}}}}}
	all := objects(t, "leasenode", v)
	pod := labels.Set(only[*batch.CronJob](t, all).Spec.JobTemplate.Spec.Template.Labels)
	selects := func(s *meta.LabelSelector) bool {
		selector, err := meta.LabelSelectorAsSelector(s)
		return err == nil && selector.Matches(pod)
	}
	for _, object := range all {
		if s, ok := object.(*core.Service); ok && labels.SelectorFromSet(s.Spec.Selector).Matches(pod) {
			t.Errorf("the service %s selects them", s.Name)
		}
	}
	if selects(only[*apps.StatefulSet](t, all).Spec.Selector) {
		t.Error("the set of the nodes selects them")
	}
	rules := only[*networking.NetworkPolicy](t, all).Spec.Ingress
	if selects(rules[0].From[0].PodSelector) {
		t.Error("they are let in as nodes")
	}
	if own := rules[1].From[len(rules[1].From)-1]; len(own.PodSelector.MatchLabels) == 0 || !selects(own.PodSelector) {
		t.Error("they are not let in as clients")
	}
}
