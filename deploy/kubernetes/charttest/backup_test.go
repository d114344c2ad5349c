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
	v := values{"backup": values{"enabled": true}, "networkPolicy": values{"clients": []any{values{"podSelector": values{}}}}}
	all := objects(t, "leasenode", v)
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
	if selects(rules[0].From[0].PodSelector) {
		t.Error("the network policy admits backup pods as peers")
	}
	if own := rules[1].From[len(rules[1].From)-1]; len(own.PodSelector.MatchLabels) == 0 || !selects(own.PodSelector) {
		t.Error("the network policy does not admit backup pods as clients")
	}
}
