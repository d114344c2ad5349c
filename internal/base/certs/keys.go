package certs

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/leasenode/leasenode/internal/base/smallfile"
)

// keyFor returns the key of the certificate that r renews, or creates one.
func keyFor(dir string, r Request) (crypto.Signer, error) {
	if err := checkName(dir, r.Name); err != nil {
		return nil, err
	}
	certPath, keyPath := Paths(dir, r.Name)
	old, err := smallfile.ReadCertificates(certPath)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return createKey(keyPath)
	case err != nil:
		return nil, fmt.Errorf("read existing certificate: %w", err)
	case !r.renews(old[0]):
		return nil, fmt.Errorf("%s was issued for a different name or type (node or client): choose another name",
			certPath)
	}

	key, err := smallfile.ReadKey(keyPath)
	if errors.Is(err, fs.ErrNotExist) {
		return createKey(keyPath)
	} else if err != nil {
		return nil, fmt.Errorf("read existing key: %w", err)
	}
	return key, nil
}

// renews reports whether r has the same name and type (node or client) as an existing certificate.
func (r Request) renews(old *x509.Certificate) bool {
	wasNode := slices.Contains(old.ExtKeyUsage, x509.ExtKeyUsageServerAuth)
	isNode := len(r.Hosts) > 0
	return old.Subject.CommonName == r.Name && wasNode == isNode
}

// checkName rejects a name whose files could collide with others, including on case-insensitive
// file systems.
func checkName(dir, name string) error {
	file := name + ".pem"
	if strings.EqualFold(file, CAFile) || strings.HasSuffix(strings.ToLower(name), "-key") {
		return fmt.Errorf(`the name %q is reserved: it must not be "ca" or end in "-key"`, name)
	}
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if e.Name() != file && strings.EqualFold(e.Name(), file) {
			return fmt.Errorf("%s differs from %s only in case: choose another name", file, e.Name())
		}
	}
	return err
}

func createKey(path string) (crypto.Signer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	der, err := x509.MarshalECPrivateKey(key)
	if err != nil {
		return nil, err
	}
	return key, WriteSecret(path, pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der}))
}

// SecretMode is the permissions of keys and tokens.
const SecretMode = 0o600

// WriteSecret creates a file that only its owner can read. It fails if the file exists.
func WriteSecret(path string, secret []byte) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, SecretMode)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s already exists: to replace it, remove it first", path)
	} else if err != nil {
		return err
	}
	_, err = file.Write(secret)
	err = errors.Join(err, file.Close())
	if err != nil {
		return errors.Join(err, os.Remove(path))
	}
	return nil
}
