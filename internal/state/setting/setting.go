// Package setting defines the cluster settings and their ranges. Nodes agree on them at bootstrap,
// and the state machine enforces them.
package setting

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Values are the cluster-wide limits. They are replicated, so that all nodes enforce the same values. The first
// leader initializes them. After that, only a settings change or a restore from a backup modifies them.
//
// The cluster keeps a record for each key, even after its lease has ended, with a history of its recent
// operations. A grant is a successful acquire. To retire a key is to delete its record.
type Values struct {
	// MaxKeys is the maximum number of keys. Near the limit, the leader retires the keys that have
	// been free longest. At the limit, acquiring a new key is rejected.
	MaxKeys uint64 `json:"max_keys"`
	// HistoryGrants is the number of grants retained in a key's history, with their request IDs and
	// the operations of their epochs: 1 to [MaxHistoryPerKey].
	HistoryGrants uint64 `json:"history_grants"`
	// HistoryRenewals is the number of renewals retained in a key's history: 1 to
	// [MaxHistoryPerKey].
	HistoryRenewals uint64 `json:"history_renewals"`
	// HistoryOperations limits the history of all keys. It applies separately to renewals and to
	// other operations, so that renewals do not evict grants. Log entries are trimmed whole, and
	// the latest is always retained.
	HistoryOperations uint64 `json:"history_operations"`
	// MaxTTL is the maximum TTL in milliseconds: 100 to 86400000. A lease that is already
	// held with a longer one can still be renewed with it.
	MaxTTL uint64 `json:"max_ttl_ms"`
	// EntryVersion is the format version of the log entries that leaders write. The cluster raises it when all
	// members support a later one. It never decreases.
	EntryVersion uint64 `json:"entry_version"`
	// RetireAfter is how long a key must be idle before the leader retires it, in milliseconds. It is at least
	// [MinIdle], or 0. With 0, keys are retired only when their number approaches MaxKeys or a quota.
	RetireAfter uint64 `json:"retire_after_ms,omitzero"`
	// MaxSessions is the maximum number of unexpired sessions. At the limit, opening one is rejected.
	MaxSessions uint64 `json:"max_sessions"`
}

// Field describes one field of Values.
type Field struct {
	Name     string
	Value    *uint64
	Min, Max uint64
	Since    uint64 // the first entry version that has it
}

// Fields returns all fields of s, in the order of the type. Log entries number them in this
// order, so new ones must come last.
func (s *Values) Fields() []Field {
	return []Field{
		// Name, Value, Min, Max, Since
		{"max-keys", &s.MaxKeys, 1, MaxCount, MinEntryVersion},
		{"history-grants", &s.HistoryGrants, 1, MaxHistoryPerKey, MinEntryVersion},
		{"history-renewals", &s.HistoryRenewals, 1, MaxHistoryPerKey, MinEntryVersion},
		{"history-operations", &s.HistoryOperations, 1, MaxCount, MinEntryVersion},
		{"max-ttl-ms", &s.MaxTTL, uint64(lease.MinTTL.Milliseconds()), uint64(lease.MaxTTL.Milliseconds()), MinEntryVersion},
		{EntryVersionName, &s.EntryVersion, MinEntryVersion, math.MaxUint8, MinEntryVersion},
		{retireAfterName, &s.RetireAfter, 0, uint64(maxRetireAfter.Milliseconds()), MinEntryVersion},
		{"max-sessions", &s.MaxSessions, 1, MaxCount, MinEntryVersion},
	}
}

const (
	// MinEntryVersion is the minimum of EntryVersion.
	MinEntryVersion = 3
	// MinIdle is the minimum of a nonzero RetireAfter.
	MinIdle = time.Minute

	// EntryVersionName is the name of EntryVersion.
	EntryVersionName = "entry-version"
	retireAfterName  = "retire-after-ms"

	maxRetireAfter = 100 * 365 * 24 * time.Hour
)

// ByName returns all settings by name.
func (s Values) ByName() map[string]uint64 {
	named := map[string]uint64{}
	for _, f := range s.Fields() {
		named[f.Name] = *f.Value
	}
	return named
}

// With returns s with the given changes, by name. It returns an [*lease.InvalidError] if a
// setting does not exist or a value is out of range.
func (s Values) With(changes map[string]uint64) (Values, error) {
	names := s.ByName()
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		if _, ok := names[name]; !ok {
			return Values{}, &lease.InvalidError{
				Field:   "settings",
				Problem: fmt.Sprintf("has unknown setting %q", name),
				Limit:   "one of " + strings.Join(slices.Sorted(maps.Keys(names)), ", "),
			}
		}
	}

	for _, f := range s.Fields() {
		value, changed := changes[f.Name]
		if !changed {
			continue
		}
		if f.Name == EntryVersionName {
			f.Min = s.EntryVersion // the version must not decrease
		}
		if value < f.Min || value > f.Max {
			return Values{}, &lease.InvalidError{
				Field:   f.Name,
				Problem: fmt.Sprintf("is %d", value),
				Limit:   fmt.Sprintf("%d to %d", f.Min, f.Max),
			}
		}
		*f.Value = value
	}

	if !s.retiresLateEnough() {
		return Values{}, &lease.InvalidError{
			Field:   retireAfterName,
			Problem: fmt.Sprintf("is %d", s.RetireAfter),
			Limit:   fmt.Sprintf("0, or at least %d", MinIdle.Milliseconds()),
		}
	}
	return s, nil
}

// TTLLimit returns MaxTTL as a duration.
func (s Values) TTLLimit() time.Duration { return time.Duration(s.MaxTTL) * time.Millisecond }

// RetireIdle returns RetireAfter as a duration.
func (s Values) RetireIdle() time.Duration { return time.Duration(s.RetireAfter) * time.Millisecond }

func (s Values) retiresLateEnough() bool {
	return s.RetireAfter == 0 || s.RetireIdle() >= MinIdle
}

// Difference is a setting with different values on two nodes.
type Difference struct {
	// Name is the name of the setting, which is also that of its flag.
	Name        string
	Own, Others uint64
}

// Differences returns the settings that differ between s and others, in field order.
func (s Values) Differences(others Values) []Difference {
	var differ []Difference
	theirs := others.Fields()
	for i, f := range s.Fields() {
		if *f.Value != *theirs[i].Value {
			differ = append(differ, Difference{Name: f.Name, Own: *f.Value, Others: *theirs[i].Value})
		}
	}
	return differ
}

// MaxHistoryPerKey limits HistoryGrants and HistoryRenewals, because writing a record rewrites its
// whole history.
const MaxHistoryPerKey = 1024

// Validate returns an error with the first field that is out of range, or nil.
func (s Values) Validate() error {
	for _, f := range s.Fields() {
		if *f.Value < f.Min || *f.Value > f.Max {
			return fmt.Errorf("%s is %d: it must be %d to %d", f.Name, *f.Value, f.Min, f.Max)
		}
	}
	if !s.retiresLateEnough() {
		return fmt.Errorf("%s is %d: it must be 0, or at least %d",
			retireAfterName, s.RetireAfter, MinIdle.Milliseconds())
	}
	return nil
}

// MaxCount is the maximum of the settings that are counts. It is low enough that adding two does not overflow.
const MaxCount = 1 << 62
