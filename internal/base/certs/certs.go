// Package certs implements a minimal certificate authority for "leasenode cert", the dev cluster
// and tests.
package certs

import (
	"crypto"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"time"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/base/smallfile"
)

const (
	// CALifetime and Lifetime are how long certificates are valid.
	CALifetime = 10 * 365 * 24 * time.Hour
	Lifetime   = 365 * 24 * time.Hour
	// backdated is subtracted from NotBefore to tolerate clock skew.
	backdated = time.Hour
)

// File names in a CA's directory.
const (
	CAFile    = "ca.pem"
	CAKeyFile = "ca-key.pem"
)

// CreateCA creates a CA in dir, creating the directory if necessary. It fails if a CA exists.
func CreateCA(dir string, now time.Time) error {
	for _, name := range []string{CAKeyFile, CAFile} {
		if _, err := os.Lstat(filepath.Join(dir, name)); err == nil {
			return fmt.Errorf("%s already has a CA (%s): use another directory", dir, name)
		}
	}

	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: "leasenode CA"},
		IsCA:                  true,
		BasicConstraintsValid: true,
		NotBefore:             now.Add(-backdated),
		NotAfter:              now.Add(CALifetime),
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}

	key, err := createKey(filepath.Join(dir, CAKeyFile))
	if err != nil {
		return err
	}
	self := &signer{certificate: template, key: key}
	return self.sign(template, key.Public(), filepath.Join(dir, CAFile))
}

// Request describes a certificate to issue.
type Request struct {
	// Name is the node ID or client identity.
	Name string
	// Hosts lists a node's DNS names and IP addresses. It is empty for a client.
	Hosts []string
}

// Issue signs a certificate with the CA in dir, and writes NAME.pem and NAME-key.pem there. An
// existing certificate with the same name and type is renewed, reusing its key if present. No other
// file is ever replaced.
func Issue(dir string, r Request, now time.Time) error {
	authority, err := readCA(dir)
	if err != nil {
		return err
	}

	template := &x509.Certificate{
		Subject:     pkix.Name{CommonName: r.Name},
		NotBefore:   now.Add(-backdated),
		NotAfter:    now.Add(Lifetime),
		KeyUsage:    x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	if len(r.Hosts) > 0 { // a node is also a server, and its peers look for its ID among the DNS names
		template.ExtKeyUsage = append(template.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
		template.DNSNames = []string{r.Name}
	}

	for _, host := range r.Hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}

	key, err := keyFor(dir, r)
	if err != nil {
		return err
	}
	cert, _ := Paths(dir, r.Name)
	return authority.sign(template, key.Public(), cert)
}

// Paths returns the certificate and key paths for name.
func Paths(dir, name string) (cert, key string) {
	return filepath.Join(dir, name+".pem"), filepath.Join(dir, name+"-key.pem")
}

// signer is a CA with its key.
type signer struct {
	certificate *x509.Certificate
	key         crypto.Signer
}

func readCA(dir string) (*signer, error) {
	chain, key, err := smallfile.ReadKeyPair(filepath.Join(dir, CAFile), filepath.Join(dir, CAKeyFile))
	if err != nil {
		return nil, fmt.Errorf("read CA certificate and key: %w", err)
	}
	return &signer{chain[0], key}, nil
}

// sign writes a certificate for key to path, atomically.
func (s *signer) sign(template *x509.Certificate, key crypto.PublicKey, path string) error {
	cert, err := x509.CreateCertificate(rand.Reader, template, s.certificate, key, s.key)
	if err != nil {
		return err
	}
	return atomicfile.Write(path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert}), 0o644)
}
