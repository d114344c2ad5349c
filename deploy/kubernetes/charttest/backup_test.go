package charttest

import (
	"testing"

	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/labels"
)

// TestBackupPodsAreClients checks that backup pods are not selected as nodes, and that the network
// policy admits them only as clients.
func TestBackupPodsAreClients(t *testing.T) {
	// Render the chart with backups, and with a list of clients. Without that list, the policy would admit anyone.
	all := objects(t, "leasenode", values{
		"backup":        values{"enabled": true},
		"networkPolicy": values{"clients": []any{values{"podSelector": values{}}}},
	})
	pod := labels.Set(only[*batch.CronJob](t, all).Spec.JobTemplate.Spec.Template.Labels)
	selects := func(s *meta.LabelSelector) bool {
		selector, err := meta.LabelSelectorAsSelector(s)
		return err == nil && selector.Matches(pod)
	}
	for _, object := range all {
		if s, ok := object.(*core.Service); ok && labels.SelectorFromSet(s.Spec.Selector).Matches(pod) {
			t.Errorf("the service %s selects backup pods", s.Name)
		}
	}
	if selects(only[*apps.StatefulSet](t, all).Spec.Selector) {
		t.Error("the StatefulSet selects backup pods")
	}
	rules := only[*networking.NetworkPolicy](t, all).Spec.Ingress
	peers, clients := rules[0].From, rules[1].From
	if selects(peers[0].PodSelector) {
		t.Error("the network policy admits backup pods as peers")
	}
	// The chart appends a selector for its own pods to the configured clients.
	ownPods := clients[len(clients)-1].PodSelector
	if len(ownPods.MatchLabels) == 0 || !selects(ownPods) {
		t.Error("the network policy does not admit backup pods as clients")
	}
}
