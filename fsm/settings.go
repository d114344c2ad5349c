package fsm

import (
	"github.com/leasenode/leasenode/internal/state/setting"
	"github.com/leasenode/leasenode/lease"
)

// Settings are the replicated, cluster-wide limits.
type Settings = setting.Values

// MaxHistoryPerKey is the maximum of the settings HistoryGrants and HistoryRenewals.
const MaxHistoryPerKey = setting.MaxHistoryPerKey

// DefaultSettings returns the default settings.
//
// EntryVersion, the version of the log's format, is the lowest one. A new leader puts its settings in the first entry
// of its term, and writes that entry before it knows which version the cluster uses.
func DefaultSettings() Settings {
	return Settings{
		MaxKeys:           2_000_000,
		MaxSessions:       100_000,
		HistoryGrants:     16,
		HistoryRenewals:   8,
		HistoryOperations: 1_000_000,
		MaxTTL:            uint64(lease.MaxTTL.Milliseconds()),
		EntryVersion:      MinEntryVersion,
	}
}

// withDefaults returns s with the default for each field that is 0.
func withDefaults(s Settings) Settings {
	d := DefaultSettings()
	standard := d.Fields()
	for i, f := range s.Fields() {
		if *f.Value == 0 {
			*f.Value = *standard[i].Value
		}
	}
	return s
}

// SettingVersion returns the first entry version that has the named setting, or 0 if there is no
// such setting.
func SettingVersion(name string) uint64 {
	for _, f := range (&Settings{}).Fields() {
		if f.Name == name {
			return f.Since
		}
	}
	return 0
}
