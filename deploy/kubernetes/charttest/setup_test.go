package charttest

import (
	"reflect"
	"slices"
	"testing"

	apps "k8s.io/api/apps/v1"
	batch "k8s.io/api/batch/v1"
	core "k8s.io/api/core/v1"
	rbac "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/labels"
)

// These tests cover the setup Job, which creates, restores or shrinks the cluster after each installation or
// upgrade. objects renders the chart with the given values, and only picks the single object of a type. The
// values in everything enable the optional features, including backups.

// The test renders the chart with default values, then scaled, and then with each kind of restore. It checks that:
//
//   - The pod template and the certificates never change, so no pod restarts and no certificate is reissued.
//   - The Job has a new name each time, because Kubernetes runs a Job only once.
//   - The StatefulSet's annotation names that Job. Otherwise the Job refuses to act.
func TestScalingAndRestoreKeepPodsAndCertificates(t *testing.T) {
	var first []any
	jobs := map[string]bool{}
	for _, v := range []values{
		{},
		{"replicas": 5},
		{"backup": values{"restore": "a.backup"}},
		{"backup": values{"restoreEmpty": "0a"}}, // restores without a backup; "0a" is the ID of the lost cluster
	} {
		v["tls"] = values{"enabled": true}
		all := objects(t, "leasenode", v)
		set := only[*apps.StatefulSet](t, all)
		job := only[*batch.Job](t, all)
		// Collect what must not change. The objects of cert-manager have no Go types here, so they are Unstructured.
		kept := []any{set.Spec.Template}
		for _, object := range all {
			if _, ok := object.(*unstructured.Unstructured); ok {
				kept = append(kept, object)
			}
		}
		if first == nil {
			first = kept
		}
		if !reflect.DeepEqual(kept, first) {
			t.Errorf("%v changes the pods or certificates", v)
		}
		if jobs[job.Name] || set.Annotations["leasenode/setup-job"] != job.Name {
			t.Errorf("%v: Job %s is not new, or not the one in %v", v, job.Name, set.Annotations)
		}
		jobs[job.Name] = true
	}
}

// After a scale-down, the Job deletes the volumes of the removed pods. The chart has at most five pods, numbered
// from 0, so with three replicas the Job may delete volumes 3 and 4, and nothing else.
func TestSetupRoleDeletesOnlySurplusVolumes(t *testing.T) {
	for replicas, want := range map[int][]string{3: {"data-leasenode-3", "data-leasenode-4"}, 5: nil} {
		var got []string
		for _, rule := range only[*rbac.Role](t, objects(t, "leasenode", values{"replicas": replicas})).Rules {
			if len(rule.ResourceNames) == 0 {
				t.Errorf("rule applies to every object: %+v", rule)
			}
			if slices.Contains(rule.Verbs, "delete") {
				got = append(got, rule.ResourceNames...)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("%d replicas: can delete %v, want %v", replicas, got, want)
		}
	}
}

// Before a restore, the operator deletes the data volumes by their labels. Those must not match the backups'
// volume.
func TestBackupClaimIsNotSelectedAsDataVolume(t *testing.T) {
	all := objects(t, "leasenode", everything)
	nodes := labels.SelectorFromSet(only[*apps.StatefulSet](t, all).Spec.Selector.MatchLabels)
	if nodes.Matches(labels.Set(only[*core.PersistentVolumeClaim](t, all).Labels)) {
		t.Error("the restore procedure would delete the backups")
	}
}

// Many storage classes bind a claim only when a pod uses it, and "helm --wait" waits for that. The Job therefore
// mounts the backups' volume even if it restores nothing.
func TestSetupJobBindsTheBackupClaim(t *testing.T) {
	all := objects(t, "leasenode", everything)
	claim := only[*batch.Job](t, all).Spec.Template.Spec.Volumes[0].PersistentVolumeClaim
	if claim == nil || claim.ClaimName != only[*core.PersistentVolumeClaim](t, all).Name {
		t.Errorf("the Job mounts %v", claim)
	}
}

// Helm reads numbers as floats, and would print five million as 5e+06. A number that a float cannot hold exactly,
// here 2^60-1, is given as a string. Both must reach the Job digit for digit.
func TestEpochFloorIsNotRounded(t *testing.T) {
	for floor, want := range map[any]string{5e6: "5000000", "1152921504606846975": "1152921504606846975"} {
		job := only[*batch.Job](t, objects(t, "leasenode", values{"epochFloor": floor, "backup": values{"restoreEmpty": "0a"}}))
		if args := job.Spec.Template.Spec.Containers[0].Args; !slices.Contains(args, "--epoch-floor="+want) {
			t.Errorf("epochFloor %v: %q", floor, args)
		}
	}
}

// A restored cluster grants nothing during a hold-off, in which old leases expire. --no-holders-left skips that
// wait. The chart rejects the flag, because it would stay in the values, and apply to later restores too.
func TestValuesCannotDisableTheHoldOff(t *testing.T) {
	for flag, valid := range map[string]bool{"--hold-off=1h": true, "--no-holders-left": false} {
		_, err := render("leasenode", values{"backup": values{"restore": "a.backup", "restoreArgs": []any{flag}}})
		if (err == nil) != valid {
			t.Errorf("%s: %v", flag, err)
		}
	}
}
