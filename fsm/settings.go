package fsm

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Settings are the cluster-wide limits. They are replicated, so that all nodes enforce the same
// values. The first opening entry initializes them; after that only a settings change or a restore
// modifies them.
type Settings struct {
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
	// EntryVersion is the version of the entries that leaders write. The cluster raises it when
	// all members support a later one. It never decreases.
	EntryVersion uint64 `json:"entry_version"`
	// RetireAfter is how long a key must be idle before the leader retires it, in milliseconds; 0
	// means only near MaxKeys or a quota. Otherwise it is at least [MinIdle].
	RetireAfter uint64 `json:"retire_after_ms,omitzero"`
}

// setting describes one field of Settings.
type setting struct {
	name     string
	value    *uint64
	min, max uint64
	since    uint64 // the first entry version that has it
}

// fields returns all fields of s, in the order of the type. Log entries number them in this
// order, so new ones must come last.
func (s *Settings) fields() []setting {
	return []setting{
		{"max-keys", &s.MaxKeys, 1, maxCount, MinEntryVersion},
		{"history-grants", &s.HistoryGrants, 1, MaxHistoryPerKey, MinEntryVersion},
		{"history-renewals", &s.HistoryRenewals, 1, MaxHistoryPerKey, MinEntryVersion},
		{"history-operations", &s.HistoryOperations, 1, maxCount, MinEntryVersion},
		{"max-ttl-ms", &s.MaxTTL, uint64(lease.MinTTL.Milliseconds()), uint64(lease.MaxTTL.Milliseconds()), MinEntryVersion},
		{entryVersionName, &s.EntryVersion, MinEntryVersion, math.MaxUint8, MinEntryVersion},
		{retireAfterName, &s.RetireAfter, 0, uint64(maxRetireAfter.Milliseconds()), MinEntryVersion},
	}
}

const (
	entryVersionName = "entry-version"
	retireAfterName  = "retire-after-ms"

	maxRetireAfter = 100 * 365 * 24 * time.Hour
)

// ByName returns all settings by name.
func (s Settings) ByName() map[string]uint64 {
	named := map[string]uint64{}
	for _, f := range s.fields() {
		named[f.name] = *f.value
	}
	return named
}

// SettingVersion returns the first entry version that has the named setting, or 0 if there is no
// such setting.
func SettingVersion(name string) uint64 {
	for _, f := range (&Settings{}).fields() {
		if f.name == name {
			return f.since
		}
	}
	return 0
}

// With returns s with the given changes, by name. It returns an [*lease.InvalidError] if a
// setting does not exist or a value is out of range.
func (s Settings) With(changes map[string]uint64) (Settings, error) {
	names := s.ByName()
	for _, name := range slices.Sorted(maps.Keys(changes)) {
		if _, ok := names[name]; !ok {
			return Settings{}, &lease.InvalidError{Field: "settings", Problem: fmt.Sprintf("has unknown setting %q", name), Limit: "one of " + strings.Join(slices.Sorted(maps.Keys(names)), ", ")}
		}
	}
	for _, f := range s.fields() {
		value, changed := changes[f.name]
		if !changed {
			continue
		}
		if f.name == entryVersionName {
			f.min = s.EntryVersion
		}
		if value < f.min || value > f.max {
			return Settings{}, &lease.InvalidError{Field: f.name, Problem: fmt.Sprintf("is %d", value), Limit: fmt.Sprintf("%d to %d", f.min, f.max)}
		}
		*f.value = value
	}
	if !s.retiresLateEnough() {
		return Settings{}, &lease.InvalidError{Field: retireAfterName, Problem: fmt.Sprintf("is %d", s.RetireAfter), Limit: fmt.Sprintf("0, or at least %d", MinIdle.Milliseconds())}
	}
	return s, nil
}

func (s Settings) maxTTL() time.Duration { return time.Duration(s.MaxTTL) * time.Millisecond }

// RetireIdle returns RetireAfter as a duration.
func (s Settings) RetireIdle() time.Duration { return time.Duration(s.RetireAfter) * time.Millisecond }

func (s Settings) retiresLateEnough() bool {
	return s.RetireAfter == 0 || s.RetireIdle() >= MinIdle
}

// SettingDifference is a setting with different values on two nodes.
type SettingDifference struct {
	// Name is the name of the setting, which is also that of its flag.
	Name        string
	Own, Others uint64
}

// Differences returns the settings that differ between s and others, in field order.
func (s Settings) Differences(others Settings) []SettingDifference {
	var differ []SettingDifference
	theirs := others.fields()
	for i, f := range s.fields() {
		if *f.value != *theirs[i].value {
			differ = append(differ, SettingDifference{Name: f.name, Own: *f.value, Others: *theirs[i].value})
		}
	}
	return differ
}

// MaxHistoryPerKey limits HistoryGrants and HistoryRenewals, because writing a record rewrites its
// whole history.
const MaxHistoryPerKey = 1024

// DefaultSettings returns the default settings. Their entry version is the lowest one: every
// opening entry carries them, and a new leader proposes it before it knows the cluster's version.
func DefaultSettings() Settings {
	return Settings{MaxKeys: 1_000_000, HistoryGrants: 16, HistoryRenewals: 8, HistoryOperations: 1_000_000, MaxTTL: uint64(lease.MaxTTL.Milliseconds()), EntryVersion: MinEntryVersion}
}

// Validate returns an error with the first field that is out of range, or nil.
func (s Settings) Validate() error {
	for _, f := range s.fields() {
		if *f.value < f.min || *f.value > f.max {
			return fmt.Errorf("%s is %d: it must be %d to %d", f.name, *f.value, f.min, f.max)
		}
	}
	if !s.retiresLateEnough() {
		return fmt.Errorf("%s is %d: it must be 0, or at least %d", retireAfterName, s.RetireAfter, MinIdle.Milliseconds())
	}
	return nil
}

// maxCount prevents sums of counts from overflowing.
const maxCount = 1 << 62

// withDefaults returns s with the default for each field that is 0.
func (s Settings) withDefaults() Settings {
	d := DefaultSettings()
	standard := d.fields()
	for i, f := range s.fields() {
		if *f.value == 0 {
			*f.value = *standard[i].value
		}
	}
	return s
}
