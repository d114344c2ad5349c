package shards

import (
	"fmt"
	"math"
	"slices"
	"testing"
)

func names(prefix string, n int) []string {
	list := make([]string, n)
	for i := range list {
		list[i] = fmt.Sprintf("%s%03d", prefix, i)
	}
	return list
}

// owners returns the member assigned to each key.
func owners(s keySet, members []string) map[string]string {
	ownerOf := map[string]string{}
	for k, m := range s.assign(members) {
		ownerOf[s.keys[k]] = members[m]
	}
	return ownerOf
}

func TestSharesDifferByAtMostOneKey(t *testing.T) {
	for _, keys := range []int{1, 2, 19, 20, 21, 1000} {
		for members := 1; members <= 25; members++ {
			loads := map[string]int{}
			ownerOf := owners(newKeySet(names("k", keys)), names("m", members))
			for _, m := range ownerOf {
				loads[m]++
			}
			minLoad, maxLoad := math.MaxInt, 0
			for _, m := range names("m", members) {
				minLoad, maxLoad = min(minLoad, loads[m]), max(maxLoad, loads[m])
			}
			if len(ownerOf) != keys || maxLoad-minLoad > 1 {
				t.Errorf("assign(%d keys, %d members) gave shares of %d to %d, %d in total, want all keys and a difference of at most 1", keys, members, minLoad, maxLoad, len(ownerOf))
			}
		}
	}
}

// moveRatio returns the mean number of keys that move, relative to the minimum.
func moveRatio(keys, members, trials int) float64 {
	moved := 0
	for trial := range trials {
		s := newKeySet(names(fmt.Sprintf("tenants/%d/", trial), keys))
		allMembers := names(fmt.Sprintf("replica-%d-", trial), members)
		removed := trial % members
		remaining := slices.Delete(slices.Clone(allMembers), removed, removed+1)
		before, after := owners(s, allMembers), owners(s, remaining)
		for key := range before {
			if before[key] != after[key] {
				moved++
			}
		}
	}
	return float64(moved) / float64(trials) / (float64(keys) / float64(members))
}

// Joining and leaving are symmetric, so only leaving is measured.
func TestMembershipChangeMovesFewKeys(t *testing.T) {
	for _, c := range []struct{ keys, members, trials int }{{20, 3, 200}, {20, 4, 200}, {100, 5, 50}, {1000, 10, 20}, {10000, 30, 3}} {
		ratio := moveRatio(c.keys, c.members, c.trials)
		t.Logf("%d keys, one of %d members: %.2f times 1/%d of the keys move", c.keys, c.members, ratio, c.members)
		if ratio > 1.35 {
			t.Errorf("%d keys, one of %d members: moves are %.2f times the minimum, want at most 1.35", c.keys, c.members, ratio)
		}
	}
}

func TestKeySetIgnoresOrder(t *testing.T) {
	keys := names("k", 50)
	one := newKeySet(keys)
	slices.Reverse(keys)
	other := newKeySet(keys)
	if one.id != other.id || !slices.Equal(one.keys, other.keys) {
		t.Errorf("reordering the keys changed the set: IDs %s and %s", one.id, other.id)
	}
	if another := newKeySet(keys[1:]); another.id == one.id {
		t.Error("different key sets have the same ID")
	}
	if split := newKeySet([]string{"ab", "c"}); split.id == newKeySet([]string{"a", "bc"}).id {
		t.Error("the ID ignores key boundaries")
	}
}

// Versions must agree on the assignment, or keys move back and forth during an upgrade. If the
// result changes, change the constant rules too.
func TestAssignmentIsStableAcrossVersions(t *testing.T) {
	s := newKeySet(names("tenants/", 10))
	got := fmt.Sprint(s.id, " ", owners(s, names("replica-", 3)))
	const want = "fd1d741be2abff71 map[tenants/000:replica-000 tenants/001:replica-002 tenants/002:replica-001 tenants/003:replica-002 tenants/004:replica-000 tenants/005:replica-000 tenants/006:replica-001 tenants/007:replica-001 tenants/008:replica-001 tenants/009:replica-002]"
	if got != want {
		t.Errorf("got %s\nwant %s", got, want)
	}
}
