package tlsfiles

import (
	"crypto/tls"
	"crypto/x509"
	"slices"
	"time"

	"github.com/leasenode/leasenode/internal/base/smallfile"
)

// This file parses the PEM files for a [Source], and determines when they expire.

// material is the content of the files.
type material struct {
	certificate tls.Certificate
	chain       []*x509.Certificate // certificate, parsed
	bundle      []*x509.Certificate
	authorities *x509.CertPool // bundle, as a pool
	expires     time.Time
	caExpires   time.Time
}

// read loads and validates the files.
func read(reader *smallfile.Reader, files Files) (material, error) {
	var certificate tls.Certificate
	var chain []*x509.Certificate
	if files.Cert != "" { // a client with a token has none
		var err error
		chain, certificate.PrivateKey, err = reader.ReadKeyPair(files.Cert, files.Key)
		if err != nil {
			return material{}, err
		}
		certificate.Leaf = chain[0]
		for _, link := range chain {
			certificate.Certificate = append(certificate.Certificate, link.Raw)
		}
	}

	bundle, err := reader.ReadBundle(files.CA)
	if err != nil {
		return material{}, err
	}
	expires, caExpires := expiry(certificate, bundle)
	return material{certificate, chain, bundle, smallfile.Pool(bundle), expires, caExpires}, nil
}

// expiry returns when this process's certificate stops being accepted, and when its issuers do.
//
// It does not use x509's verification, which finds no chain once a date has passed.
func expiry(own tls.Certificate, bundle []*x509.Certificate) (expires, caExpires time.Time) {
	if own.Leaf == nil { // there is no certificate
		return time.Time{}, time.Time{}
	}
	caExpires = issuersExpiry(own, bundle)
	return earlier(own.Leaf.NotAfter, caExpires), caExpires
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
