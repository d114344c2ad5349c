package protocol

import (
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/lease"
)

// ValidateAcquire returns an [*lease.InvalidError] for the first invalid field, or nil.
func ValidateAcquire(r lease.AcquireRequest) error {
	if err := MutationOf(r).Validate(); err != nil {
		return err
	}
	if r.Wait < 0 || r.Wait > lease.MaxWait {
		return &lease.InvalidError{
			Field:   "wait",
			Problem: fmt.Sprintf("%v is out of range", r.Wait),
			Limit:   fmt.Sprintf("0 to %v", lease.MaxWait),
		}
	}

	waitedWithoutWait := r.Waited > 0 && r.Wait == 0
	if r.Waited < 0 || r.Waited > lease.MaxWait || waitedWithoutWait {
		return &lease.InvalidError{
			Field:   "waited",
			Problem: fmt.Sprintf("%v is out of range", r.Waited),
			Limit:   fmt.Sprintf("0 to %v, and 0 without a wait", lease.MaxWait),
		}
	}
	return nil
}

// ValidateRelease returns an [*lease.InvalidError] for the first invalid field, or nil.
func ValidateRelease(r lease.ReleaseRequest) error {
	if err := MutationOf(r).Validate(); err != nil {
		return err
	}
	if r.To == "" {
		return nil
	}
	if r.Keep > 0 {
		return &lease.InvalidError{Field: "keep", Problem: "is set in a handoff", Limit: "0"}
	}
	return validateOwner("to", r.To)
}

// ValidateReleaseInBatch is like [ValidateRelease], but also requires To to be empty.
func ValidateReleaseInBatch(r lease.ReleaseRequest) error {
	if err := MutationOf(r).Validate(); err != nil {
		return err
	}
	if r.To == "" {
		return nil
	}
	return &lease.InvalidError{Field: "to", Problem: "is set in a batch", Limit: "empty: release this key separately"}
}

// ValidateRenewSession returns an [*lease.InvalidError] for the first invalid field, or nil.
func ValidateRenewSession(r lease.RenewSessionRequest) error {
	if len(r.Releases) > lease.MaxBatchRelease {
		return &lease.InvalidError{
			Field:   "releases",
			Problem: fmt.Sprintf("has %d elements", len(r.Releases)),
			Limit:   fmt.Sprintf("at most %d", lease.MaxBatchRelease),
		}
	}
	for _, release := range r.Releases {
		if err := ValidateReleaseInBatch(release); err != nil {
			return err
		}
	}
	return MutationOf(r).Validate()
}

// ValidateHistory returns an [*lease.InvalidError] if Key or Prefix is invalid, or if both are set.
func ValidateHistory(r lease.HistoryRequest) error { return validateScope(r.Key, r.Prefix) }

// HistoryMatches reports whether e passes the filters of r.
func HistoryMatches(r lease.HistoryRequest, e lease.HistoryEntry) bool {
	if r.Key != "" && e.Key != r.Key {
		return false
	}
	return e.Index >= r.FromIndex && strings.HasPrefix(e.Key, r.Prefix)
}

// ValidateWatch returns an [*lease.InvalidError] if Key or Prefix is invalid, or if both are set.
func ValidateWatch(r lease.WatchRequest) error { return validateScope(r.Key, r.Prefix) }

// validateScope checks a request for one key, or for those with a prefix.
func validateScope(key, prefix string) error {
	if key == "" {
		return ValidatePrefix(prefix)
	}
	if prefix != "" {
		return &lease.InvalidError{Field: "prefix", Problem: "is set together with key", Limit: "empty if key is set"}
	}
	return ValidateKey(key)
}

// ValidateWaiters returns an [*lease.InvalidError] for the first invalid field, or nil.
func ValidateWaiters(r lease.WaitersRequest) error {
	if err := ValidateKey(r.Key); err != nil {
		return err
	}
	if r.Skip < 0 || r.Skip > MaxWaitersPerKey {
		return &lease.InvalidError{
			Field:   "skip",
			Problem: fmt.Sprintf("%d is out of range", r.Skip),
			Limit:   fmt.Sprintf("0 to %d", MaxWaitersPerKey),
		}
	}
	_, err := PageSize(r.PageSize)
	return err
}
