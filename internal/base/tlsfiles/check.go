package tlsfiles

import (
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// A Check returns an error if the other side of a connection would reject certificates, which has the leaf first.
// authorities is this process's own CA bundle.
//
// Open connections hide a bad renewal until they are lost, which is typically during a failover. So a reload rejects a
// certificate that fails a check that the previous one passed when it was loaded. A check that never passed does not
// count: the other side may have other CAs, or use another name. Once the previous certificate has expired, no check
// counts, because keeping it is certain to fail.
type Check func(certificates []*x509.Certificate, authorities *x509.CertPool) error

// Trusted checks that the CA bundle accepts the certificate for usage. Use it only if the other side has the same
// bundle, or it would reject a certificate that works.
func Trusted(usage x509.ExtKeyUsage) Check {
	return func(certificates []*x509.Certificate, authorities *x509.CertPool) error {
		err := chain{certificates, usage, time.Now()}.verify(authorities)
		if _, unknown := errors.AsType[x509.UnknownAuthorityError](err); unknown {
			return fmt.Errorf("%w; if an intermediate has signed it, append that to the file", err)
		}
		return nameUsage(err, usage)
	}
}

// Allows checks the extended key usage of the leaf. It is for a certificate whose CA need not be in the bundle.
func Allows(usage x509.ExtKeyUsage) Check {
	return func(certificates []*x509.Certificate, _ *x509.CertPool) error {
		itself := x509.NewCertPool()
		itself.AddCert(certificates[0])
		return nameUsage(chain{certificates[:1], usage, certificates[0].NotBefore}.verify(itself), usage)
	}
}

// nameUsage adds usage to err if that is what the certificate lacks.
func nameUsage(err error, usage x509.ExtKeyUsage) error {
	if invalid, ok := errors.AsType[x509.CertificateInvalidError](err); ok && invalid.Reason == x509.IncompatibleUsage {
		return fmt.Errorf("%w: it needs %v", err, usage)
	}
	return err
}

// Names checks that the certificate is valid for host.
func Names(host string) Check {
	return func(certificates []*x509.Certificate, _ *x509.CertPool) error {
		return certificates[0].VerifyHostname(host)
	}
}

// validNow is the [Check] that every source has.
func validNow(certificates []*x509.Certificate, _ *x509.CertPool) error {
	leaf, now := certificates[0], time.Now()
	if now.Before(leaf.NotBefore) || now.After(leaf.NotAfter) {
		return fmt.Errorf("certificate has expired or is not yet valid: it is valid from %s to %s",
			leaf.NotBefore.Format(time.RFC3339), leaf.NotAfter.Format(time.RFC3339))
	}
	return nil
}

// Verify returns the first [Check] that the current certificate fails. [Open] accepts it nevertheless.
func (s *Source) Verify() error {
	m := s.reloadIfChanged()
	for _, check := range s.checks {
		if err := check(m.chain, m.authorities); err != nil {
			return fmt.Errorf("%s: %w", s.files.Cert, err)
		}
	}
	return nil
}

// adoptLocked makes m the current material. If its certificate fails a [Check] that counts, it adopts only the CA
// bundle, so that the removal of a CA is never delayed, and returns an error.
func (s *Source) adoptLocked(m material) error {
	if len(m.chain) == 0 { // a client with a token
		s.current = m
		return nil
	}
	previous := s.current
	previousWorks := len(previous.chain) > 0 && validNow(previous.chain, nil) == nil && time.Now().Before(previous.expires)
	passed := make([]bool, len(s.checks))
	doubt := m.lostChain(previous)
	for i, check := range s.checks {
		err := check(m.chain, m.authorities)
		passed[i] = err == nil || i == 0 // the dates always count
		if err == nil || !s.passed[i] {
			continue
		}
		if !previousWorks {
			doubt = err
			continue
		}
		// A new pool makes CloseRevoked verify every connection again.
		if !slices.EqualFunc(previous.bundle, m.bundle, (*x509.Certificate).Equal) {
			s.current = previous.withBundleOf(m)
			err = fmt.Errorf("%w; the changed CA bundle %s is in effect", err, s.files.CA)
		}
		return fmt.Errorf("%s would be rejected: %w", s.files.Cert, err)
	}
	s.current, s.passed = m, passed
	if doubt != nil {
		s.onReloadError(doubtError{fmt.Errorf("%s: %w", s.files.Cert, doubt)})
	}
	return nil
}

// lostChain returns an error if the previous certificate chained to the bundle, and this one does not. That is either
// a move to another CA, or a missing intermediate.
func (m material) lostChain(previous material) error {
	trusted := Trusted(x509.ExtKeyUsageAny)
	if len(previous.chain) == 0 || trusted(previous.chain, m.authorities) != nil {
		return nil
	}
	return trusted(m.chain, m.authorities)
}

// doubtError is a fault of a certificate that was adopted nevertheless.
type doubtError struct{ error }

// Summary returns the log message for an error that [Open]'s callback has received.
func Summary(err error) string {
	if _, isDoubt := errors.AsType[doubtError](err); isDoubt {
		return "the reloaded certificate is in use, but may be rejected"
	}
	return "TLS reload failed"
}

// withBundleOf returns m with the CA bundle of other.
func (m material) withBundleOf(other material) material {
	m.bundle, m.authorities = other.bundle, other.authorities
	m.expires, m.caExpires = expiry(m.certificate, m.bundle)
	return m
}
