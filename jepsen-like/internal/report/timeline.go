package report

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// timeline is what the page's script draws. All times are milliseconds on the harness's
// clock.
type timeline struct {
	Length float64     `json:"length"`
	Owners []string    `json:"owners"`
	Keys   []keyLine   `json:"keys"`
	Faults []faultBand `json:"faults"`
	Nodes  []nodeLine  `json:"nodes"`
	Marks  []mark      `json:"marks"`
}

// keyLine is one key's ownership according to the holders and the cluster.
type keyLine struct {
	Name       string `json:"name"`
	Workload   bool   `json:"workload"` // the application uses it
	Service    bool   `json:"service"`  // it has requests instead of local views
	LocalViews []bar  `json:"views"`
	Store      []bar  `json:"store"`
}

// bar is a time for which an owner held an epoch.
type bar struct {
	From  float64 `json:"f"`
	Until float64 `json:"u"`
	Owner int     `json:"o"`
	Epoch uint64  `json:"e"`
}

type faultBand struct {
	Text  string  `json:"text"`
	From  float64 `json:"f"`
	Until float64 `json:"u"`
}

type nodeLine struct {
	Name   string      `json:"name"`
	Events []nodeEvent `json:"events"`
}

type nodeEvent struct {
	At     float64 `json:"at"`
	What   string  `json:"what"`
	Detail string  `json:"detail,omitempty"`
}

// mark is one violation. Key is an index into Keys, or -1.
type mark struct {
	Number int     `json:"n"`
	Key    int     `json:"key"`
	From   float64 `json:"f"`
	Until  float64 `json:"u"`
	Text   string  `json:"text"`
}

func timelineOf(run history.Run, violations []violation) timeline {
	t := timeline{
		Length: millis(lengthOf(run)),
		Owners: []string{},
		Keys:   []keyLine{},
		Faults: []faultBand{},
		Nodes:  nodeLines(run),
		Marks:  []mark{},
	}
	owners := map[string]int{}

	// owner returns the index of a name in t.Owners, and adds the name if it is new.
	owner := func(name string) int {
		name = run.Replica(name)
		if _, known := owners[name]; !known {
			owners[name] = len(t.Owners)
			t.Owners = append(t.Owners, name)
		}
		return owners[name]
	}
	views := localViewBars(run, owner)
	store := storeBars(run, owner)
	lines := map[string]int{}
	workload := workloadKeys(run)
	leases := run.Leases()
	for _, key := range keysOf(run, workload, violations) {
		lines[key] = len(t.Keys)
		leaseKey, service := leases[key]
		t.Keys = append(t.Keys, keyLine{
			Name:       key,
			Workload:   workload[key],
			Service:    service,
			LocalViews: orEmpty(views[key]),
			Store:      orEmpty(store[cmp.Or(leaseKey, key)]),
		})
	}

	for _, f := range run.Faults {
		t.Faults = append(t.Faults, faultBand{Text: faultText(f), From: millis(f.From), Until: millis(f.Until)})
	}
	for _, v := range violations {
		line, known := lines[v.Key]
		if !known {
			line = -1
		}
		t.Marks = append(t.Marks, mark{
			Number: v.Number,
			Key:    line,
			From:   millis(v.From),
			Until:  millis(v.Until),
			Text:   v.Check + ": " + v.Text,
		})
	}
	return t
}

func orEmpty(bars []bar) []bar {
	if bars == nil {
		return []bar{}
	}
	return bars
}

func millis(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

func faultText(f history.Fault) string {
	text := f.Kind
	if len(f.Targets) > 0 {
		text += " " + strings.Join(f.Targets, ", ")
	}
	if f.Detail != "" {
		text += " (" + f.Detail + ")"
	}
	return text
}

// lengthOf returns the run's duration, extended to its last entry.
func lengthOf(run history.Run) time.Duration {
	length := run.Info.Length
	for _, op := range run.Ops {
		length = max(length, op.Return)
	}
	for _, f := range run.Faults {
		length = max(length, f.Until)
	}
	for _, e := range run.Events {
		length = max(length, e.At)
	}
	for _, r := range run.Requests {
		length = max(length, r.Return)
	}
	return max(length, time.Millisecond)
}

// workloadKeys returns the application's keys. The others belong to the harness's clients.
func workloadKeys(run history.Run) map[string]bool {
	keys := map[string]bool{}
	for _, b := range run.LocalViews {
		keys[b.Key] = true
	}
	for _, r := range run.Requests {
		keys[r.Key] = true
	}
	for _, w := range run.Writes {
		keys[w.Key] = true
	}
	return keys
}

// keysOf returns the keys to draw: first those with violations, then the workload's. Probe keys
// appear only if they have a violation.
func keysOf(run history.Run, workload map[string]bool, violations []violation) []string {
	keys := maps.Clone(workload)
	violated := map[string]bool{}
	for _, op := range counted(run.Ops) {
		keys[op.Key] = true
	}
	for _, v := range violations {
		if v.Key != "" {
			keys[v.Key] = true
			violated[v.Key] = true
		}
	}
	return slices.SortedFunc(maps.Keys(keys), func(a, b string) int {
		return cmp.Or(rank(violated, a)-rank(violated, b), rank(workload, a)-rank(workload, b), cmp.Compare(a, b))
	})
}

// rank sorts the keys in first before all others.
func rank(first map[string]bool, key string) int {
	if first[key] {
		return 0
	}
	return 1
}

func nodeLines(run history.Run) []nodeLine {
	events := map[string][]nodeEvent{}
	for _, e := range run.Events {
		events[e.Node] = append(events[e.Node], nodeEvent{At: millis(e.At), What: e.What, Detail: e.Detail})
	}
	lines := []nodeLine{}
	for _, node := range slices.Sorted(maps.Keys(events)) {
		lines = append(lines, nodeLine{Name: node, Events: events[node]})
	}
	return lines
}

// localViewBars merges the local views of each grant where they overlap or touch.
func localViewBars(run history.Run, owner func(string) int) map[string][]bar {
	views := slices.SortedStableFunc(slices.Values(run.LocalViews), func(a, b history.LocalView) int {
		return cmp.Compare(a.From, b.From)
	})
	type grant struct {
		key, holder string
		epoch       uint64
	}
	latest := map[grant]int{} // the index of the grant's last bar
	bars := map[string][]bar{}
	for _, b := range views {
		if b.Until <= b.From {
			continue
		}
		g := grant{b.Key, b.Holder, b.Epoch}
		if i, known := latest[g]; known && millis(b.From) <= bars[b.Key][i].Until {
			bars[b.Key][i].Until = max(bars[b.Key][i].Until, millis(b.Until))
			continue
		}
		latest[g] = len(bars[b.Key])
		bars[b.Key] = append(bars[b.Key], bar{
			From:  millis(b.From),
			Until: millis(b.Until),
			Owner: owner(b.Holder),
			Epoch: b.Epoch,
		})
	}
	return bars
}
