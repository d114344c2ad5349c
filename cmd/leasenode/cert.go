package main

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/address"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/dirowner"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/internal/protocol"
)

func (a *app) certCommand() *cobra.Command {
	dir := ""
	cmd := &cobra.Command{
		Use:   "cert",
		Short: "Generate TLS certificates and tokens",
		Long: `Generate a CA and certificates for nodes and clients, if you have no PKI of your own.
Anyone with ca-key.pem can issue certificates, so do not copy it to the nodes.

Certificates are valid for one year, and are reloaded when their files change. Rerun
"cert node" or "cert client" to renew one. Keys and tokens are never overwritten: to
rotate a key, remove NAME-key.pem first.`,
		Example: `  leasenode cert init
  leasenode cert node n1 10.0.0.1 n1.example.com
  leasenode cert client worker-1`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}

	cmd.PersistentFlags().StringVar(&dir, "dir", "certs", "certificate directory")
	cmd.AddCommand(
		a.certInitCommand(&dir),
		a.certNodeCommand(&dir),
		a.certClientCommand(&dir),
		a.certTokenCommand(&dir),
	)
	return cmd
}

func (a *app) certInitCommand(dir *string) *cobra.Command {
	return &cobra.Command{
		Use:     "init",
		Short:   "Create a certificate authority (CA)",
		Example: "  leasenode cert init --dir certs",
		Args:    noArguments,
		RunE: a.action(func(context.Context, []string) error {
			if err := dirowner.Check(*dir, certs.SecretMode); err != nil {
				return err
			}
			if err := certs.CreateCA(*dir, time.Now()); err != nil {
				return err
			}
			files := certJSON{CA: filepath.Join(*dir, certs.CAFile), Key: filepath.Join(*dir, certs.CAKeyFile)}
			return a.show(files, func(w io.Writer) {
				fmt.Fprintf(w, "created CA certificate %s and private key %s\n", files.CA, files.Key)
			})
		}),
	}
}

func (a *app) certNodeCommand(dir *string) *cobra.Command {
	return &cobra.Command{
		Use:   "node NODE HOST...",
		Short: "Issue a node certificate",
		Long: "Issue a node certificate for client and peer connections. Each HOST is a DNS name or IP\n" +
			"address that clients use to reach the node.",
		Example: "  leasenode cert node n1 10.0.0.1 n1.example.com",
		Args:    arguments{what: "NODE and a HOST", min: 2}.check,
		RunE: a.action(func(_ context.Context, args []string) error {
			if err := protocol.ValidateMemberID(args[0]); err != nil {
				return err
			}
			hosts := address.Items(args[1:]...)
			if len(hosts) == 0 {
				return usagef("the list of hosts is empty: provide a DNS name or an IP address")
			}
			for _, host := range hosts {
				if !address.IsHost(strings.TrimPrefix(host, "*.")) || strings.Contains(host, "%") {
					return usagef("invalid HOST %q: must be a DNS name or an IP address, without a port or a zone", host)
				}
			}
			return a.issue(*dir, certs.Request{Name: args[0], Hosts: hosts}, "tls", "peer-tls")
		}),
	}
}

func (a *app) certClientCommand(dir *string) *cobra.Command {
	return &cobra.Command{
		Use:     "client NAME",
		Short:   "Issue a client certificate",
		Example: "  leasenode cert client worker-1",
		Args:    arguments{what: "NAME", min: 1, max: 1}.check,
		RunE: a.action(func(_ context.Context, args []string) error {
			return a.issue(*dir, certs.Request{Name: args[0]}, "tls")
		}),
	}
}

func (a *app) certTokenCommand(dir *string) *cobra.Command {
	return &cobra.Command{
		Use:     "token NAME",
		Short:   "Generate an authentication token",
		Example: "  leasenode cert token dashboard",
		Args:    arguments{what: "NAME", min: 1, max: 1}.check,
		RunE:    a.action(func(_ context.Context, args []string) error { return a.newToken(*dir, args[0]) }),
	}
}

// newToken writes a random token to dir/IDENTITY.token, for a client to authenticate with. It prints the entry for
// the nodes' access policy, which has only the token's hash.
func (a *app) newToken(dir, identity string) error {
	if err := validFileName(identity); err != nil {
		return err
	}
	if err := dirowner.Check(dir, certs.SecretMode); err != nil {
		return err
	}
	token := rand.Text()
	path := filepath.Join(dir, identity+".token")
	mkdirErr := os.MkdirAll(dir, 0o700)
	writeErr := certs.WriteSecret(path, []byte(token+"\n"))
	if err := errors.Join(mkdirErr, writeErr); err != nil {
		return fmt.Errorf("write token: %w", err)
	}
	sum := sha256.Sum256([]byte(token))
	result := tokenJSON{File: path, Identity: identity, SHA256: hex.EncodeToString(sum[:])}
	return a.show(result, func(w io.Writer) {
		fmt.Fprintf(w, "tokens:\n  - identity: %q\n    sha256: %s\n", identity, result.SHA256)
		a.notice("add this to the policy file, and run the client with --token-file %s", path)
	})
}

// tokenJSON is the output of "cert token".
type tokenJSON struct {
	File     string `json:"file"`
	Identity string `json:"identity"`
	SHA256   string `json:"sha256"`
}

// certJSON lists the generated files.
type certJSON struct {
	Cert string `json:"cert,omitempty"`
	Key  string `json:"key"`
	CA   string `json:"ca"`
}

// validFileName rejects a name with which a file would be written outside the certificate directory.
func validFileName(name string) error {
	if filepath.Base(name) != name || name == "." || name == ".." {
		return usagef("%q is not a valid file name", name)
	}
	return nil
}

// issue signs a certificate with the CA in dir, and writes it there. It prints the flags that use the certificate,
// once for each of the flagPrefixes.
func (a *app) issue(dir string, r certs.Request, flagPrefixes ...string) error {
	if err := validFileName(r.Name); err != nil {
		return err
	}
	if err := dirowner.Check(dir, certs.SecretMode); err != nil {
		return err
	}
	err := certs.Issue(dir, r, time.Now())
	if errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf(`%w; set --dir to the directory with the CA and its key, or create a CA with "%s"`,
			err, a.commandLine("cert", "init", "--dir", dir))
	}
	if err != nil {
		return err
	}
	cert, key := certs.Paths(dir, r.Name)
	ca := filepath.Join(dir, certs.CAFile)
	var flags []string
	for _, prefix := range flagPrefixes {
		flags = append(flags, fmt.Sprintf("--%[1]s-cert %[2]s --%[1]s-key %[3]s --%[1]s-ca %[4]s",
			prefix, quote.ShellWord(cert), quote.ShellWord(key), quote.ShellWord(ca)))
	}
	return a.show(certJSON{Cert: cert, Key: key, CA: ca}, func(w io.Writer) { fmt.Fprintln(w, strings.Join(flags, " ")) })
}
