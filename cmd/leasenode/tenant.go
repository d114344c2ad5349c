package main

import (
	"context"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/lease/tenant"
)

func (a *app) tenantCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "tenant",
		Short: "Derive tenant IDs, keys and paths",
		Long: `Derive a tenant's ID, lease key and state directory, like the Go package lease/tenant.
These commands run offline.

An ID does not reveal the identity: it is an HMAC under the organization's secret key.`,
		Example: `  id=$(leasenode tenant id https://idp.example/acme user-1 --key-file acme.key)
  leasenode acquire "$(leasenode tenant key acme "$id")" --owner replica-1
  leasenode tenant path acme "$id" --root /srv/state`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(a.tenantIDCommand(), a.tenantKeyCommand(), a.tenantPathCommand())
	return cmd
}

func (a *app) tenantIDCommand() *cobra.Command {
	keyFile, encoding := "", newChoice("raw", "hex", "base64")
	cmd := &cobra.Command{
		Use:   "id ISSUER SUBJECT",
		Short: "Derive a tenant ID",
		Long: `Derive a tenant ID from an identity provider (ISSUER) and a user name (SUBJECT).

The secret key must be at least 32 bytes long. A raw key is the whole file, including any
trailing newline; hex and base64 ignore surrounding whitespace. Keep the key safe: changing
it changes every ID.`,
		Example: `  openssl rand -out acme.key 32
  leasenode tenant id https://idp.example/acme user-1 --key-file acme.key`,
		Args: arguments{what: "ISSUER and a SUBJECT", min: 2, max: 2}.check,
		RunE: a.action(func(_ context.Context, args []string) error {
			key, err := a.readTenantKey(keyFile, encoding.value)
			if err != nil {
				return err
			}
			id, err := tenant.DeriveID(key, tenant.Identity{Issuer: args[0], Subject: args[1]})
			if err != nil {
				return err
			}
			return a.showName(tenantIDJSON{id}, id)
		}),
	}
	cmd.Flags().StringVar(&keyFile, "key-file", "", "path to the organization's secret key; - for standard input")
	cmd.Flags().Var(encoding, "key-encoding", "encoding of the key file")
	required(cmd, "key-file")
	return cmd
}

func (a *app) tenantKeyCommand() *cobra.Command {
	return &cobra.Command{
		Use: "key ORGANIZATION TENANT", Short: "Print a tenant's lease key",
		Example: "  leasenode tenant key acme t-3129611eac9be1d5994a2b216b06ed27",
		Args:    arguments{what: "ORGANIZATION and a TENANT", min: 2, max: 2}.check,
		RunE: a.action(func(_ context.Context, args []string) error {
			key, err := tenant.Ref{Organization: args[0], Tenant: args[1]}.LeaseKey()
			if err != nil {
				return err
			}
			return a.showName(tenantKeyJSON{key}, key)
		}),
	}
}

func (a *app) tenantPathCommand() *cobra.Command {
	root := ""
	cmd := &cobra.Command{
		Use: "path ORGANIZATION TENANT", Short: "Print a tenant's state directory",
		Long:    "Print a tenant's state directory under --root, without creating it.",
		Example: "  leasenode tenant path acme t-3129611eac9be1d5994a2b216b06ed27 --root /srv/state",
		Args:    arguments{what: "ORGANIZATION and a TENANT", min: 2, max: 2}.check,
		RunE: a.action(func(_ context.Context, args []string) error {
			path, err := tenant.Ref{Organization: args[0], Tenant: args[1]}.StateRoot(root)
			if err != nil {
				return err
			}
			return a.showName(tenantPathJSON{path}, path)
		}),
	}
	cmd.Flags().StringVar(&root, "root", "", "root directory for tenant state")
	required(cmd, "root")
	return cmd
}

type tenantIDJSON struct {
	TenantID string `json:"tenant_id"`
}

type tenantKeyJSON struct {
	Key string `json:"key"`
}

type tenantPathJSON struct {
	Path string `json:"path"`
}

// showName prints just name, for use in $(...), or v with -o json.
func (a *app) showName(v any, name string) error {
	return a.show(v, func(w io.Writer) { fmt.Fprintln(w, name) })
}

// maxTenantKeyFile rejects files that are too large to be a key.
const maxTenantKeyFile = 64 << 10

// readTenantKey reads a key file. Its errors never include key material.
func (a *app) readTenantKey(path, encoding string) ([]byte, error) {
	source := a.stdin
	if path != "-" {
		file, err := os.Open(path)
		if err != nil {
			return nil, fmt.Errorf("read key: %w", err)
		}
		defer file.Close()
		source = file
	}
	key, err := io.ReadAll(io.LimitReader(source, maxTenantKeyFile+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("read key: %w", err)
	case len(key) > maxTenantKeyFile:
		return nil, usagef("--key-file exceeds %d bytes: expected a key of about 32 bytes", maxTenantKeyFile)
	}
	text := strings.TrimSpace(string(key))
	switch encoding {
	case "hex":
		key, err = hex.DecodeString(text)
	case "base64":
		key, err = base64.StdEncoding.DecodeString(text)
	}
	if err != nil {
		return nil, usagef("--key-file is not valid %s", encoding)
	}
	return key, nil
}
