package tlsfiles

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"
)

// This file parses the PEM files for a [Source], and determines when they expire.

// material is the content of the files.
type material struct {
	certificate tls.Certificate
	authorities *x509.CertPool
	expires     time.Time
	caExpires   time.Time
}

// read loads and validates the files.
func read(files Files) (material, error) {
	var certificate tls.Certificate
	var err error
	if files.Cert != "" { // a client with a token has none
		certificate, err = tls.LoadX509KeyPair(files.Cert, files.Key)
	}
	if err != nil {
		if _, missing := errors.AsType[*fs.PathError](err); missing {
			return material{}, err
		}
		return material{}, fmt.Errorf("load certificate %s with key %s: %w", files.Cert, files.Key, err)
	}

	text, err := os.ReadFile(files.CA)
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
	return material{certificate, authorities, expires, caExpires}, nil
}

// expiry returns when this process's certificate stops being accepted, and when its issuers do.
//
// A chain leads from that certificate, the leaf, through its intermediates to a root in bundle, and lasts until the
// first of them expires. There can be several chains, as when a root has been renewed, and then the one that lasts
// longest counts. For example, with a leaf until 2027, an intermediate until 2030, and two versions of the root
// until 2026 and 2035, the results are 2027 and 2030.
//
// It does not use x509's verification, which finds no chain once a date has passed.
func expiry(own tls.Certificate, bundle []byte) (expires, caExpires time.Time) {
	if own.Leaf == nil { // there is no certificate, so both times are zero
		return expires, caExpires
	}
	var roots []*x509.Certificate
	var latestRootExpiry time.Time
	for block, rest := pem.Decode(bundle); block != nil; block, rest = pem.Decode(rest) {
		if root, err := x509.ParseCertificate(block.Bytes); err == nil {
			roots = append(roots, root)
			latestRootExpiry = later(latestRootExpiry, root.NotAfter)
		}
	}

	// Walk from the leaf through its intermediates. Each root that has signed one of them completes a chain.
	// chainExpires is the earliest expiry of the intermediates so far. It starts at a time that no chain can
	// outlast.
	chainExpires := latestRootExpiry
	for i, der := range own.Certificate {
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			break
		}
		if i > 0 { // index 0 is the leaf
			chainExpires = earlier(chainExpires, certificate.NotAfter)
		}
		for _, root := range roots {
			if certificate.CheckSignatureFrom(root) == nil {
				caExpires = later(caExpires, earlier(chainExpires, root.NotAfter))
			}
		}
	}

	if caExpires.IsZero() { // no chain is complete: the bundle only verifies the other side
		caExpires = chainExpires
	}
	return earlier(own.Leaf.NotAfter, caExpires), caExpires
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
