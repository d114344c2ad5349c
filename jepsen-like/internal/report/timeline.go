package report

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// timeline is the data that the page's script draws, as JSON: a row for each key and each process, a band for
// each fault, and a mark for each violation. All times are milliseconds on the harness clock. Lists are never
// nil, because the script expects arrays.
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
	Workload   bool   `json:"workload"` // holders or the user's service use it, not the harness's clients
	Service    bool   `json:"service"`  // it belongs to the user's service, which reports no local views
	LocalViews []bar  `json:"views"`    // when holders believed that they owned it
	Store      []bar  `json:"store"`    // when the cluster had granted it
}

// bar is a time for which an owner held an epoch.
type bar struct {
	From  float64 `json:"f"`
	Until float64 `json:"u"`
	Owner int     `json:"o"` // an index into timeline.Owners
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
	Terms  []term      `json:"terms"`
}

// term is a time for which a node considered itself the leader. Those of two nodes can overlap, for example while
// the former leader is paused.
type term struct {
	From  float64 `json:"f"`
	Until float64 `json:"u"`
	Text  string  `json:"text"`
}

type nodeEvent struct {
	At     float64 `json:"at"`
	What   string  `json:"what"`
	Detail string  `json:"detail,omitempty"`
}

// noKey is the Key of a mark that belongs to no row.
const noKey = -1

// mark is one violation. Key is an index into Keys, or noKey.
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

	// ownerIndex returns the index of a name in t.Owners, and adds the name if it is new.
	ownerIndex := func(name string) int {
		name = run.Replica(name) // for a service, show the replica instead of the owner name that it chose
		if _, known := owners[name]; !known {
			owners[name] = len(t.Owners)
			t.Owners = append(t.Owners, name)
		}
		return owners[name]
	}
	views := localViewBars(run, ownerIndex)
	store := storeBars(run, ownerIndex)
	rows := map[string]int{} // each key's index in t.Keys
	workload := workloadKeys(run)
	leases := run.Leases()
	for _, key := range keysOf(run, workload, violations) {
		rows[key] = len(t.Keys)
		// The cluster knows a service's key, such as "acme", under another name, such as "notes/acme".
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
		row, known := rows[v.Key]
		if !known {
			row = noKey
		}
		t.Marks = append(t.Marks, mark{
			Number: v.Number,
			Key:    row,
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
	for _, view := range run.LocalViews {
		keys[view.Key] = true
	}
	for _, r := range run.Requests {
		keys[r.Key] = true
	}
	for _, w := range run.Writes {
		keys[w.Key] = true
	}
	return keys
}

// keysOf returns the keys to draw: first those with violations, then the workload's, then the clients'. The
// keys with which the harness probes for recovery appear only if they have a violation.
func keysOf(run history.Run, workload map[string]bool, violations []violation) []string {
	keys := maps.Clone(workload)
	violated := map[string]bool{}
	for _, op := range withoutProbes(run.Ops) {
		keys[op.Key] = true
	}
	for _, v := range violations {
		if v.Key != "" {
			keys[v.Key] = true
			violated[v.Key] = true
		}
	}
	return slices.SortedFunc(maps.Keys(keys), func(a, b string) int {
		return cmp.Or(
			rank(violated, a)-rank(violated, b),
			rank(workload, a)-rank(workload, b),
			cmp.Compare(a, b),
		)
	})
}

// rank returns 0 for a key in first, and 1 for any other, so that sorting by rank puts those keys first.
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
	rows := []nodeLine{}
	end := millis(lengthOf(run))
	for _, node := range slices.Sorted(maps.Keys(events)) {
		rows = append(rows, nodeLineOf(node, events[node], end))
	}
	return rows
}

// nodeLineOf turns a node's events of leadership into terms. A term that does not end lasts until end.
func nodeLineOf(name string, events []nodeEvent, end float64) nodeLine {
	line := nodeLine{Name: name, Events: []nodeEvent{}, Terms: []term{}}
	for _, e := range events {
		endsTerm := slices.Contains([]string{history.LostLeadership, "killed", "exited"}, e.What)
		if endsTerm && len(line.Terms) > 0 {
			last := &line.Terms[len(line.Terms)-1]
			last.Until = min(last.Until, e.At)
		}
		switch e.What {
		case history.BecameLeader:
			line.Terms = append(line.Terms, term{From: e.At, Until: end, Text: e.Detail})
		case history.LostLeadership:
		default:
			line.Events = append(line.Events, e)
		}
	}
	return line
}

// localViewBars merges the local views of each grant where they overlap or touch.
func localViewBars(run history.Run, ownerIndex func(string) int) map[string][]bar {
	views := slices.SortedStableFunc(slices.Values(run.LocalViews), func(a, b history.LocalView) int {
		return cmp.Compare(a.From, b.From)
	})
	type grant struct {
		key, holder string
		epoch       uint64
	}
	latest := map[grant]int{} // the index of the grant's last bar
	bars := map[string][]bar{}
	for _, view := range views {
		if view.Until <= view.From {
			continue
		}
		g := grant{view.Key, view.Holder, view.Epoch}
		if i, known := latest[g]; known && millis(view.From) <= bars[view.Key][i].Until {
			bars[view.Key][i].Until = max(bars[view.Key][i].Until, millis(view.Until))
			continue
		}
		latest[g] = len(bars[view.Key])
		bars[view.Key] = append(bars[view.Key], bar{
			From:  millis(view.From),
			Until: millis(view.Until),
			Owner: ownerIndex(view.Holder),
			Epoch: view.Epoch,
		})
	}
	return bars
}
