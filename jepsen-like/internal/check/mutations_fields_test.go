package check_test

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

// This file generates the mutations for TestHistoryMutationsAreCaught. A mutation is one small corruption of a valid
// history file: it removes a line, repeats it, or changes one field.
//
// Each line is a JSON object with one member, whose name is the line's kind. For example:
//
//	{"op": {"kind": "renew", "outcome": "ok", "epoch": 3, ...}}
//
// This line has the kind "op" and the variant "renew/ok". The mutation that changes its epoch to 4 is named
// "op renew/ok: epoch one more".

// fieldKind is the type of a field's value, which determines how the field is mutated.
type fieldKind int

const (
	harnessTimeField fieldKind = iota // the time since the run began
	clusterTimeField                  // a reading of the cluster clock
	durationField
	numberField
	stringField
	enumField
	boolField
)

// fieldsOf has the fields of each kind of line. A "stored" or "records" line holds a list of objects with those fields.
var fieldsOf = map[string]map[string]fieldKind{
	"info": {"name": stringField, "seed": numberField, "length": harnessTimeField, "began": stringField},
	"op": {
		"id":                        numberField,
		"client":                    stringField,
		"node":                      stringField,
		"kind":                      enumField,
		"key":                       stringField,
		"owner":                     stringField,
		"epoch":                     numberField,
		"ttl":                       durationField,
		"request_id":                stringField,
		"attempts":                  numberField,
		"call":                      harnessTimeField,
		"return":                    harnessTimeField,
		"outcome":                   enumField,
		"record.key":                stringField,
		"record.owner":              stringField,
		"record.epoch":              numberField,
		"record.lease_until":        clusterTimeField,
		"record.forgotten_at_epoch": numberField,
		"record.evicted":            boolField,
		"now":                       clusterTimeField,
		"remaining":                 durationField,
		"changed":                   boolField,
		"error":                     stringField,
	},
	"local_view": {
		"holder": stringField,
		"key":    stringField,
		"epoch":  numberField,
		"from":   harnessTimeField,
		"until":  harnessTimeField,
	},
	"write": {
		"seq":      numberField,
		"holder":   stringField,
		"key":      stringField,
		"token":    numberField,
		"at":       harnessTimeField,
		"accepted": boolField,
	},
	"fault": {"kind": stringField, "from": harnessTimeField, "until": harnessTimeField, "detail": stringField},
	"event": {"node": stringField, "what": stringField, "at": harnessTimeField, "detail": stringField},
	"stored": {
		"index": numberField,
		"op":    enumField,
		"key":   stringField,
		"owner": stringField,
		"epoch": numberField,
		"by":    stringField,
		"at":    clusterTimeField,
		"wall":  stringField,
	},
	"records": {
		"key":                stringField,
		"owner":              stringField,
		"epoch":              numberField,
		"lease_until":        clusterTimeField,
		"forgotten_at_epoch": numberField,
		"evicted":            boolField,
	},
	"digest":   {"node": stringField, "index": numberField, "sum": stringField},
	"recovery": {"node": stringField, "healed": harnessTimeField, "served": harnessTimeField},
	"watched": {
		"watcher":            stringField,
		"seq":                numberField,
		"node":               stringField,
		"mark":               enumField,
		"renewals":           boolField,
		"event":              enumField,
		"key":                stringField,
		"owner":              stringField,
		"epoch":              numberField,
		"lease_until":        clusterTimeField,
		"forgotten_at_epoch": numberField,
		"evicted":            boolField,
		"index":              numberField,
		"at":                 clusterTimeField,
		"error":              stringField,
		"when":               harnessTimeField,
	},
}

// enumValues lists the values of enumerated fields.
var enumValues = map[string][]any{
	"op.kind": {
		"acquire", "renew", "release", "forget", "evict", "evict-now", "retire", "retire-with-floor", "get",
		"get-stale",
	},
	"op.outcome": {"ok", "held", "lost", "in-use", "unavailable", "unknown", "invalid", "exhausted"},
	"stored.op":  {"acquire", "renew", "release", "forget", "evict", "retire", "restore"},
	"watched.mark": {
		string(history.WatchBegan), string(history.WatchReset), string(history.WatchListed), string(history.WatchEvent),
		string(history.WatchReached), string(history.WatchRejected), string(history.WatchSaved),
	},
	"watched.event": {"acquired", "renewed", "released", "forgotten", "expired", "evicted", "retired", "restored"},
}

// mutations returns all mutations of the history by name. A name has one mutation for each place at which it applies.
func (h *historyFile) mutations() map[string][]historyMutation {
	all := map[string][]historyMutation{}
	for i, l := range h.lines {
		for kind, content := range l {
			list, isList := content.([]any)
			if !isList {
				h.mutateFields(all, location{line: i, kind: kind, at: notInList}, content.(map[string]any))
				continue
			}
			for at, item := range list {
				h.mutateFields(all, location{line: i, kind: kind, at: at}, item.(map[string]any))
			}
		}
	}
	return all
}

// location identifies a line, or an element of a line that is a list.
type location struct {
	line int
	kind string
	at   int // the index in the list, or notInList
}

// notInList is the index of an object that has a line to itself.
const notInList = -1

// objectIn returns the object at p in line l.
func (p location) objectIn(l map[string]any) map[string]any {
	if p.at != notInList {
		return l[p.kind].([]any)[p.at].(map[string]any)
	}
	return l[p.kind].(map[string]any)
}

// mutateFields generates the mutations of content, the object at p, and stores them by name in the map all.
//
// A historyMutation applies to a whole line: mutate edits the line, and times is how often the line appears afterward.
func (h *historyFile) mutateFields(all map[string][]historyMutation, p location, content map[string]any) {
	category := strings.TrimSpace(p.kind + " " + variant(p.kind, content))
	add := func(what string, m historyMutation) {
		m.line = p.line
		m.what = what
		name := category + ": " + what
		all[name] = append(all[name], m)
	}
	if p.at != notInList {
		// The object is an element of a list. Its line must still appear once, so times is 1, and only the list
		// changes. resize(n) returns an edit that replaces the element with n copies of it.
		resize := func(n int) func(map[string]any) {
			return func(l map[string]any) {
				list := l[p.kind].([]any)
				copies := slices.Repeat(list[p.at:p.at+1], n)
				l[p.kind] = slices.Replace(slices.Clone(list), p.at, p.at+1, copies...)
			}
		}
		add("removed", historyMutation{times: 1, mutate: resize(0)})
		add("repeated", historyMutation{times: 1, mutate: resize(2)})
	} else {
		// The object has a line to itself, so remove or repeat that line.
		add("removed", historyMutation{times: 0})
		add("repeated", historyMutation{times: 2})
	}
	// Change each field to each of its alternatives.
	for field, fieldType := range fieldsOf[p.kind] {
		if strings.HasPrefix(field, "record.") && content["record"] == nil {
			continue
		}
		current := get(content, field)
		for how, value := range h.alternatives(p.kind, field, fieldType, current) {
			if value != current {
				add(field+" "+how, historyMutation{times: 1, mutate: func(l map[string]any) {
					set(p.objectIn(l), field, value)
				}})
			}
		}
	}
}

// variant returns what sets a line apart from others of its kind, such as "renew/ok" for an operation, or "".
func variant(kind string, content map[string]any) string {
	switch kind {
	case "op":
		outcome := content["outcome"]
		if outcome == "held" || outcome == "lost" {
			outcome = "rejected"
		}
		return fmt.Sprintf("%v/%v", content["kind"], outcome)
	case "stored":
		return content["op"].(string)
	case "write":
		return map[bool]string{true: "accepted", false: "rejected"}[content["accepted"].(bool)]
	case "watched":
		return strings.TrimSuffix(fmt.Sprintf("%v/%v", content["mark"], get(content, "event")), "/")
	default:
		return ""
	}
}

// get returns a field such as "owner" or "record.epoch", or "" if it is absent.
func get(content map[string]any, field string) any {
	if outer, inner, nested := strings.Cut(field, "."); nested {
		return get(content[outer].(map[string]any), inner)
	}
	if value := content[field]; value != nil {
		return value
	}
	return ""
}

func set(content map[string]any, field string, value any) {
	if outer, inner, nested := strings.Cut(field, "."); nested {
		set(content[outer].(map[string]any), inner, value)
		return
	}
	content[field] = value
}

// alternatives returns other values for a field, keyed by a description of the change.
func (h *historyFile) alternatives(kind, field string, fieldType fieldKind, current any) map[string]any {
	values := map[string]any{}
	// An absent field fails to parse, and so counts as 0.
	number, _ := strconv.ParseInt(fmt.Sprint(current), 10, 64)
	steps := map[string]int64{} // what to add to a number; times are nanoseconds
	switch fieldType {
	case harnessTimeField:
		steps = map[string]int64{"40ms earlier": -40e6, "40ms later": 40e6, "6s earlier": -6e9, "6s later": 6e9}
	case clusterTimeField:
		steps = map[string]int64{"3ms earlier": -3e6, "3ms later": 3e6, "6s earlier": -6e9, "6s later": 6e9}
	case durationField:
		steps = map[string]int64{"3ms less": -3e6, "3ms more": 3e6, "6s more": 6e9, "none": -number}
	case numberField:
		steps = map[string]int64{"one less": -1, "one more": 1}
	case boolField:
		values["inverted"] = current != true // an absent field is "", and so becomes true
	case stringField:
		values["unknown"] = "nobody"
		if another := h.otherValue(kind, field, current); another != nil {
			values["swapped"] = another
		}
	case enumField:
		for _, word := range enumValues[kind+"."+field] {
			values[fmt.Sprint(word)] = word
		}
	}
	for how, step := range steps {
		values[how] = json.Number(fmt.Sprint(max(0, number+step)))
		// Writing 0 into an absent field changes nothing, although the caller would see two different values.
		if number == 0 && values[how] == json.Number("0") {
			delete(values, how)
		}
	}
	return values
}

// otherValue returns a value other than current that the field has elsewhere in the history, such as another client's
// name, or nil.
func (h *historyFile) otherValue(kind, field string, current any) any {
	for _, l := range h.lines {
		// content is a list of objects, a single object, or nil for a line of another kind.
		content := l[kind]
		if list, isList := content.([]any); isList {
			for _, item := range list {
				if value := get(item.(map[string]any), field); value != "" && value != current {
					return value
				}
			}
			continue
		}
		item, ok := content.(map[string]any)
		if !ok || (strings.HasPrefix(field, "record.") && item["record"] == nil) {
			continue
		}
		if value := get(item, field); value != "" && value != current {
			return value
		}
	}
	return nil
}
