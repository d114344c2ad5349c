// Package tenant derives tenant IDs, and maps them to lease keys and state directories. Start with
// [DeriveID] and [Ref].
//
// A tenant ID is a keyed hash of a user's identity at an identity provider. The same user always
// gets the same ID, and nobody can link users and IDs without the organization's secret key.
//
// IDs cannot contain path separators, dots, uppercase letters or white space. Paths built from them
// therefore stay under their root, and are distinct even on case-insensitive file systems.
//
// All functions validate their input, are safe for concurrent use, and never access the file
// system. testdata/vectors.json has test vectors for implementations in other languages.
package tenant

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"path/filepath"
	"strings"
	"unicode/utf8"

	"github.com/leasenode/leasenode/lease"
)

// Input limits.
const (
	// MinKeyBytes is the minimum length of the secret key, equal to the hash size.
	MinKeyBytes = 32
	// MaxIssuerBytes and MaxSubjectBytes limit the fields of an [Identity].
	MaxIssuerBytes  = 512
	MaxSubjectBytes = 512
	// MaxOrganizationIDBytes is the maximum length of an organization ID, as for a DNS label.
	MaxOrganizationIDBytes = 63
)

const (
	idPrefix    = "t-"
	idHashBytes = 16
	hexDigits   = "0123456789abcdef"
)

// CodeIDInvalid is the code of an [*InvalidIDError].
const CodeIDInvalid lease.Code = "TENANT_ID_INVALID"

// InvalidIDError reports an invalid ID or input. Its message never contains the secret key, issuer
// or subject.
type InvalidIDError struct {
	Field   string // "key", "issuer", "subject", "tenant_id", "organization_id" or "root"
	Problem string // what is wrong with the value
	Limit   string // the accepted values
}

func (e *InvalidIDError) Error() string {
	return fmt.Sprintf("%s %s: it must be %s", e.Field, e.Problem, e.Limit)
}

// Code returns [CodeIDInvalid].
func (e *InvalidIDError) Code() lease.Code { return CodeIDInvalid }

// Identity identifies a user by identity provider (Issuer) and the user's ID there (Subject). Each
// is 1 to 512 bytes of valid UTF-8 without NUL.
type Identity struct {
	Issuer  string
	Subject string
}

// DeriveID returns the tenant ID of who: "t-" followed by the first 128 bits of HMAC-SHA256(key,
// issuer + NUL + subject) in lowercase hex. Neither field may contain NUL, so the encoding is
// unambiguous.
//
// The key must be secret and have at least [MinKeyBytes] bytes. Changing it changes all IDs. The
// error is an [*InvalidIDError].
func DeriveID(key []byte, who Identity) (string, error) {
	if len(key) < MinKeyBytes {
		return "", &InvalidIDError{
			Field:   "key",
			Problem: fmt.Sprintf("has %d bytes", len(key)),
			Limit:   fmt.Sprintf("at least %d bytes", MinKeyBytes),
		}
	}
	if err := validatePart("issuer", who.Issuer, MaxIssuerBytes); err != nil {
		return "", err
	}

	if err := validatePart("subject", who.Subject, MaxSubjectBytes); err != nil {
		return "", err
	}
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(who.Issuer + "\x00" + who.Subject))
	return idPrefix + hex.EncodeToString(mac.Sum(nil)[:idHashBytes]), nil
}

func validatePart(field, s string, limit int) error {
	reject := func(problem string) error {
		return &InvalidIDError{
			Field:   field,
			Problem: problem,
			Limit:   fmt.Sprintf("1 to %d bytes of valid UTF-8 without NUL", limit),
		}
	}
	switch {
	case s == "":
		return reject("is empty")
	case len(s) > limit:
		return reject(fmt.Sprintf("has %d bytes", len(s)))
	case !utf8.ValidString(s):
		return reject("is not valid UTF-8")
	case strings.ContainsRune(s, 0):
		return reject("contains NUL")
	default:
		return nil
	}
}

// ValidateID returns an [*InvalidIDError] unless id is "t-" followed by 32 lowercase hex digits.
func ValidateID(id string) error {
	digits, found := strings.CutPrefix(id, idPrefix)
	if !found || len(digits) != hex.EncodedLen(idHashBytes) || strings.Trim(digits, hexDigits) != "" {
		return &InvalidIDError{
			Field:   "tenant_id",
			Problem: fmt.Sprintf("is %.80q", id),
			Limit:   `"t-" and 32 lower-case hex digits`,
		}
	}
	return nil
}

// ValidateOrganizationID checks that id is 1 to 63 of a-z, 0-9 and -, and does not
// begin with -. The error is an [*InvalidIDError].
func ValidateOrganizationID(id string) error {
	validLength := id != "" && len(id) <= MaxOrganizationIDBytes
	validCharacters := strings.Trim(id, "abcdefghijklmnopqrstuvwxyz0123456789-") == ""
	if !validLength || !validCharacters || id[0] == '-' {
		return &InvalidIDError{
			Field:   "organization_id",
			Problem: fmt.Sprintf("is %.80q", id),
			Limit:   fmt.Sprintf("1 to %d of a-z, 0-9 and -, not beginning with -", MaxOrganizationIDBytes),
		}
	}
	return nil
}

// Ref names one tenant of one organization.
type Ref struct {
	Organization string
	Tenant       string
}

// Validate returns an [*InvalidIDError] if either ID is invalid.
func (r Ref) Validate() error {
	if err := ValidateOrganizationID(r.Organization); err != nil {
		return err
	}
	return ValidateID(r.Tenant)
}

// LeaseKey returns the tenant's lease key, ORGANIZATION/TENANT, which is valid for any
// [lease.Store]. The error is an [*InvalidIDError].
func (r Ref) LeaseKey() (string, error) {
	if err := r.Validate(); err != nil {
		return "", err
	}
	return r.Organization + "/" + r.Tenant, nil
}

// StateRoot returns the tenant's state directory, ROOT/orgs/ORGANIZATION/tenants/TENANT, built with
// [filepath.Join]. It rejects an empty root, which would silently mean the working directory. The
// error is an [*InvalidIDError].
func (r Ref) StateRoot(root string) (string, error) {
	if err := r.Validate(); err != nil {
		return "", err
	}
	if root == "" {
		return "", &InvalidIDError{Field: "root", Problem: "is empty", Limit: "a directory"}
	}
	return filepath.Join(root, "orgs", r.Organization, "tenants", r.Tenant), nil
}
