package tlsfiles

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/smallfile"
)

// This file parses the PEM files for a [Source], and determines when they expire.

// material is the content of the files.
type material struct {
	certificate tls.Certificate
	chain       []*x509.Certificate // certificate, parsed
	bundle      []byte
	authorities *x509.CertPool // bundle, parsed
	expires     time.Time
	caExpires   time.Time
}

// read loads and validates the files.
func read(files Files) (material, error) {
	var certificate tls.Certificate
	var err error
	if files.Cert != "" { // a client with a token has none
		certificate, err = readKeyPair(files)
	}
	if err != nil {
		if _, missing := errors.AsType[*fs.PathError](err); missing {
			return material{}, err
		}
		return material{}, fmt.Errorf("load certificate %s with key %s: %w", files.Cert, files.Key, err)
	}

	parsed, err := x509.ParseCertificates(slices.Concat(certificate.Certificate...))
	if err != nil {
		return material{}, fmt.Errorf("load certificate %s: %w", files.Cert, err)
	}

	text, err := smallfile.Read(files.CA)
	if err != nil {
		return material{}, err
	}

	authorities := x509.NewCertPool()
	found := authorities.AppendCertsFromPEM(text)
	if !found {
		return material{}, fmt.Errorf("%s contains no PEM CA certificate", files.CA)
	}
	if !wholePEM(text) {
		return material{}, fmt.Errorf("%s has a truncated or corrupt PEM block", files.CA)
	}
	expires, caExpires := expiry(certificate, text)
	return material{certificate, parsed, text, authorities, expires, caExpires}, nil
}

func readKeyPair(files Files) (tls.Certificate, error) {
	cert, err := smallfile.Read(files.Cert)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := smallfile.Read(files.Key)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}

// expiry returns when this process's certificate stops being accepted, and when its issuers do.
//
// It does not use x509's verification, which finds no chain once a date has passed.
func expiry(own tls.Certificate, bundle []byte) (expires, caExpires time.Time) {
	if own.Leaf == nil { // there is no certificate
		return time.Time{}, time.Time{}
	}
	caExpires = issuersExpiry(own, parseRoots(bundle))
	return earlier(own.Leaf.NotAfter, caExpires), caExpires
}

func parseRoots(bundle []byte) (roots []*x509.Certificate) {
	for block, rest := pem.Decode(bundle); block != nil; block, rest = pem.Decode(rest) {
		if root, err := x509.ParseCertificate(block.Bytes); err == nil {
			roots = append(roots, root)
		}
	}
	return roots
}

// issuersExpiry returns until when the intermediates of own and one of roots are all valid.
//
// There can be several such chains, as when a root has been renewed, and then the one that lasts longest counts. For
// example, with an intermediate until 2030, and two versions of the root until 2026 and 2035, the result is 2030.
func issuersExpiry(own tls.Certificate, roots []*x509.Certificate) time.Time {
	// pathExpires is the earliest expiry of the intermediates so far. It starts at a time that no chain can outlast.
	var pathExpires time.Time
	for _, root := range roots {
		pathExpires = later(pathExpires, root.NotAfter)
	}

	// Walk from the leaf through its intermediates. Each root that has signed one of them completes a chain.
	var bestChainExpires time.Time
	for i, der := range own.Certificate {
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			break
		}
		if isIntermediate := i > 0; isIntermediate {
			pathExpires = earlier(pathExpires, certificate.NotAfter)
		}
		for _, root := range roots {
			if certificate.CheckSignatureFrom(root) == nil {
				chainExpires := earlier(pathExpires, root.NotAfter)
				bestChainExpires = later(bestChainExpires, chainExpires)
			}
		}
	}

	if bestChainExpires.IsZero() { // no chain is complete: the roots only verify the other side
		return pathExpires
	}
	return bestChainExpires
}

func earlier(times ...time.Time) time.Time { return slices.MinFunc(times, time.Time.Compare) }
func later(times ...time.Time) time.Time   { return slices.MaxFunc(times, time.Time.Compare) }

// wholePEM reports whether every block in text can be decoded. crypto/x509 skips those that cannot,
// so a half-written bundle would revoke a CA.
func wholePEM(text []byte) bool {
	// Count the lines that begin a block. The added newline makes the first line match too.
	undecoded := bytes.Count(append([]byte("\n"), text...), []byte("\n-----BEGIN"))
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		undecoded--
	}
	return undecoded == 0
}
