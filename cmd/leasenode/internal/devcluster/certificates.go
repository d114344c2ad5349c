package devcluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
)

const (
	certsDir   = "certs"
	clientName = "client" // name of the client certificate
)

// certificate returns the files of the certificate of a node, or of clients.
func (p Plan) certificate(name string) tlsfiles.Files {
	dir := filepath.Join(p.Dir, certsDir)
	cert, key := certs.Paths(dir, name)
	return tlsfiles.Files{Cert: cert, Key: key, CA: filepath.Join(dir, certs.CAFile)}
}

// issueCertificates issues node and client certificates, creating a CA if necessary.
func (p Plan) issueCertificates(now time.Time) error {
	dir := filepath.Join(p.Dir, certsDir)
	if _, err := os.Stat(filepath.Join(dir, certs.CAKeyFile)); errors.Is(err, fs.ErrNotExist) {
		if err := certs.CreateCA(dir, now); err != nil {
			return fmt.Errorf("create CA: %w", err)
		}
	}
	requests := []certs.Request{{Name: clientName}}
	for _, n := range p.nodes() {
		requests = append(requests, certs.Request{Name: n.ID, Hosts: []string{"127.0.0.1"}})
	}
	for _, r := range requests {
		if err := certs.Issue(dir, r, now); err != nil {
			return fmt.Errorf("issue certificate for %s: %w", r.Name, err)
		}
	}
	return nil
}
