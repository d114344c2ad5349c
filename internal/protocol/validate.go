package protocol

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/leasenode/leasenode/lease"
)

// Validate returns an [*lease.InvalidError] for the first invalid field, or nil.
//
// The operations have different fields, so it proceeds in three stages: operations on a session have no key, those
// of an operator have a key but no owner, and all others have both.
func (m Mutation) Validate() error {
	needsSession := m.Op == OpRenewSession || m.Op == OpDetach
	switch {
	case m.Session > lease.MaxEpoch || (needsSession && m.Session == 0): // session IDs have the range of epochs
		return &lease.InvalidError{
			Field:   "session",
			Problem: fmt.Sprintf("%d is out of range", m.Session),
			Limit:   fmt.Sprintf("1 to %d", int64(lease.MaxEpoch)),
		}
	case m.Op == OpOpenSession:
		return cmp.Or(validateOwner("owner", m.Owner), validateTTL(m.TTL))
	case m.Op == OpRenewSession:
		return validateOwner("owner", m.Owner)
	}

	if err := ValidateKey(m.Key); err != nil {
		return err
	}
	switch m.Op {
	case lease.OpEvict:
		return m.validateEvict()
	case lease.OpRetire:
		return m.validateRetire()
	}

	if err := validateOwner("owner", m.Owner); err != nil {
		return err
	}
	switch m.Op {
	case lease.OpAcquire:
		return m.validateAcquire()
	case lease.OpRenew:
		if err := ValidateEpoch(m.Epoch); err != nil {
			return err
		}
		return validateTTL(m.TTL)
	case lease.OpRelease:
		if m.Keep < 0 || m.Keep > lease.MaxTTL {
			return &lease.InvalidError{Field: "keep", Problem: "is out of range", Limit: "0 to 24h"}
		}
		return ValidateEpoch(m.Epoch)
	case OpDetach:
		return nil
	case lease.OpForget:
		return ValidateEpoch(m.Epoch)
	default:
		return &lease.InvalidError{
			Field:   "op",
			Problem: fmt.Sprintf("%d is unknown", m.Op),
			Limit:   "acquire, renew, release, forget, evict, retire, open_session, renew_session or detach",
		}
	}
}

func (m Mutation) validateEvict() error {
	if m.Mode != lease.EvictAtEnd && m.Mode != lease.EvictNow {
		return &lease.InvalidError{
			Field:   "mode",
			Problem: fmt.Sprintf("%d is unknown", m.Mode),
			Limit:   "at the end of the lease, or now",
		}
	}
	if err := ValidateEpoch(m.Epoch); err != nil {
		return err
	}
	return validateBy(m.By)
}

func (m Mutation) validateRetire() error {
	if m.Mode < RetireIdle || m.Mode > lease.RetireWithFloor {
		return &lease.InvalidError{
			Field:   "mode",
			Problem: fmt.Sprintf("%d is unknown", m.Mode),
			Limit:   "idle, free or with the floor",
		}
	}
	return validateBy(m.By)
}

// validateBy checks the optional name of the operator; see [Mutation.By].
func validateBy(by string) error {
	if by == "" {
		return nil
	}
	return validateText("by", by, lease.MaxOwnerBytes)
}

func (m Mutation) validateAcquire() error {
	if err := validateTTL(m.TTL); err != nil {
		return err
	}
	if m.RequestID != "" {
		if err := validateText("request_id", m.RequestID, lease.MaxRequestIDBytes); err != nil {
			return err
		}
	}
	return validateAttributes(m.Attributes)
}

// ValidateKey checks a key: 1 to [lease.MaxKeyBytes] bytes of valid UTF-8 without
// control characters.
func ValidateKey(key string) error { return validateText("key", key, lease.MaxKeyBytes) }

// ValidatePrefix checks that prefix is valid UTF-8 of at most [lease.MaxKeyBytes] bytes. It may be empty.
func ValidatePrefix(prefix string) error {
	if len(prefix) > lease.MaxKeyBytes {
		return tooLong("prefix", len(prefix), lease.MaxKeyBytes)
	}
	if !utf8.ValidString(prefix) {
		return &lease.InvalidError{Field: "prefix", Problem: fmt.Sprintf("is %.80q", prefix), Limit: "valid UTF-8"}
	}
	return nil
}

// PageSize returns the effective page size for a request: n, or [lease.DefaultPageSize] if n is 0. It
// returns an [*lease.InvalidError] if n is negative or exceeds [lease.MaxPageSize].
func PageSize(n int) (int, error) {
	switch {
	case n == 0:
		return lease.DefaultPageSize, nil
	case n < 0 || n > lease.MaxPageSize:
		return 0, &lease.InvalidError{
			Field:   "page_size",
			Problem: fmt.Sprintf("%d is out of range", n),
			Limit:   fmt.Sprintf("1 to %d", lease.MaxPageSize),
		}
	default:
		return n, nil
	}
}

func validateOwner(field, owner string) error {
	if err := validateText(field, owner, lease.MaxOwnerBytes); err != nil {
		return err
	}
	if strings.TrimSpace(owner) == "" {
		return &lease.InvalidError{
			Field:   field,
			Problem: "is blank",
			Limit:   fmt.Sprintf("1 to %d bytes, not only white space", lease.MaxOwnerBytes),
		}
	}
	return nil
}

// ValidateEpoch checks that epoch is between 1 and [lease.MaxEpoch].
func ValidateEpoch(epoch uint64) error {
	if epoch < 1 || epoch > lease.MaxEpoch {
		return &lease.InvalidError{
			Field:   "epoch",
			Problem: fmt.Sprintf("%d is out of range", epoch),
			Limit:   fmt.Sprintf("1 to %d", int64(lease.MaxEpoch)),
		}
	}
	return nil
}

func validateTTL(ttl time.Duration) error {
	if ttl < lease.MinTTL || ttl > lease.MaxTTL || ttl%time.Millisecond != 0 {
		return &lease.InvalidError{Field: "ttl", Problem: fmt.Sprintf("%v is out of range", ttl), Limit: ttlLimit}
	}
	return nil
}

const ttlLimit = "a whole number of milliseconds from 100 (100ms) to 86400000 (24h)"

// TTLFromMillis converts a TTL from its wire form. It returns an [*lease.InvalidError] if ms is out of
// range, so the conversion cannot overflow.
func TTLFromMillis(ms int64) (time.Duration, error) {
	if ms < lease.MinTTL.Milliseconds() || ms > lease.MaxTTL.Milliseconds() {
		return 0, &lease.InvalidError{Field: "ttl", Problem: fmt.Sprintf("%d ms is out of range", ms), Limit: ttlLimit}
	}
	return time.Duration(ms) * time.Millisecond, nil
}

func validateAttributes(attributes map[string]string) error {
	if len(attributes) == 0 { // sorting would allocate
		return nil
	}
	if len(attributes) > lease.MaxAttributes {
		return &lease.InvalidError{
			Field:   "attributes",
			Problem: fmt.Sprintf("has %d pairs", len(attributes)),
			Limit:   fmt.Sprintf("at most %d pairs", lease.MaxAttributes),
		}
	}

	total := 0
	for name, value := range attributes {
		total += len(name) + len(value)
	}
	// Sort so that the error is deterministic.
	for _, name := range slices.Sorted(maps.Keys(attributes)) {
		value := attributes[name]
		if name == "" {
			return &lease.InvalidError{
				Field:   "attributes",
				Problem: "has a pair without a name",
				Limit:   "names of at least 1 byte",
			}
		}
		if !isPlainText(name) || !isPlainText(value) {
			return &lease.InvalidError{
				Field:   "attributes",
				Problem: fmt.Sprintf("has the pair %.80q", name+"="+value),
				Limit:   plainLimit,
			}
		}
	}

	if total > lease.MaxAttributeBytes {
		return &lease.InvalidError{
			Field:   "attributes",
			Problem: fmt.Sprintf("has %d bytes in total", total),
			Limit:   fmt.Sprintf("at most %d bytes of names and values", lease.MaxAttributeBytes),
		}
	}
	return nil
}

const plainLimit = "valid UTF-8 without control characters"

func validateText(field, s string, limit int) error {
	switch {
	case s == "":
		return &lease.InvalidError{Field: field, Problem: "is empty", Limit: fmt.Sprintf("1 to %d bytes", limit)}
	case len(s) > limit:
		return tooLong(field, len(s), limit)
	case !isPlainText(s):
		return &lease.InvalidError{Field: field, Problem: fmt.Sprintf("is %.80q", s), Limit: plainLimit}
	default:
		return nil
	}
}

func tooLong(field string, n, limit int) error {
	return &lease.InvalidError{
		Field:   field,
		Problem: fmt.Sprintf("has %d bytes", n),
		Limit:   fmt.Sprintf("at most %d bytes", limit),
	}
}

// isPlainText reports whether s is valid UTF-8 without control characters (Unicode Cc).
func isPlainText(s string) bool {
	// Most text is printable ASCII. Skip that, and decode only from the first other byte.
	for i := range len(s) {
		if s[i] < ' ' || s[i] > '~' {
			return utf8.ValidString(s[i:]) && !strings.ContainsFunc(s[i:], unicode.IsControl)
		}
	}
	return true
}
