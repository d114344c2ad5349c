package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/smallfile"
	"github.com/leasenode/leasenode/internal/server/access"
)

// An access policy is a file of rules that say which clients, called identities, may do what to which keys. Nodes
// enforce it with "serve --policy". "policy check" evaluates such a file without a cluster.

// exitDenied distinguishes a denied request from an invalid policy.
const exitDenied = 3

func (a *app) policyCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "policy",
		Short:   "Check access policies",
		Example: "  leasenode policy check policy.yaml",
		Args:    noArguments,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(a.policyCheckCommand())
	return cmd
}

// policyQuery is the request that "policy check" evaluates; zero for none.
type policyQuery struct{ identity, permission, key, prefix, owner string }

func (a *app) policyCheckCommand() *cobra.Command {
	var q policyQuery
	cmd := &cobra.Command{
		Use:   "check FILE",
		Short: "Validate a policy file, or test what it allows",
		Long: `Validate a policy file offline, and print the hash that nodes report for it.

With --identity and --permission, print whether the policy allows that request, and by
which rule. Without --key or --prefix, the request is for all keys.

Exit codes: 0 valid and allowed, 1 invalid or unreadable, 2 usage, 3 valid but denied.`,
		Example: `  leasenode policy check policy.yaml
  leasenode policy check policy.yaml --identity worker-1 --permission hold --key orders/7`,
		Args: arguments{what: "FILE", min: 1, max: 1}.check,
		RunE: a.action(func(_ context.Context, args []string) error { return a.checkPolicy(args[0], q) }),
	}

	flags := cmd.Flags()
	flags.StringVar(&q.identity, "identity", "", "identity to test")
	flags.StringVar(&q.permission, "permission", "", "permission to test: read, hold, forget, evict, admin or metrics")
	flags.StringVar(&q.key, "key", "", "key to test")
	flags.StringVar(&q.prefix, "prefix", "", "test all keys with this prefix")
	flags.StringVar(&q.owner, "owner", "", "owner to test, for hold and forget")
	return cmd
}

func (q policyQuery) validate() error {
	switch {
	case q == policyQuery{}:
		return nil
	case q.identity == "" || q.permission == "":
		return errors.New("testing a request requires --identity and --permission")
	case q.key != "" && q.prefix != "":
		return errors.New("--key and --prefix are mutually exclusive")
	}
	return access.Permission(q.permission).Validate()
}

type policyJSON struct {
	Policy  string `json:"policy"`
	Allowed *bool  `json:"allowed,omitempty"`
	Line    int    `json:"line,omitempty"`
	Owner   string `json:"owner,omitempty"`
}

// checkPolicy validates the policy in the file at path. Unless q is zero, it also prints whether the policy allows
// q.
func (a *app) checkPolicy(path string, q policyQuery) error {
	if err := q.validate(); err != nil {
		return &usageError{err}
	}
	text, err := smallfile.ReadUpTo(path, access.MaxPolicyBytes)
	if err != nil {
		return fmt.Errorf("read policy: %w", err)
	}

	policy, err := access.Parse(text)
	if err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	for _, warning := range policy.Warnings() {
		a.notice("warning: %s: %v", path, warning)
	}
	if q == (policyQuery{}) {
		return a.show(policyJSON{Policy: policy.Hash()}, func(w io.Writer) {
			fmt.Fprintf(w, "policy %s is valid\n", policy.Hash())
		})
	}

	// Without --key, Key is a prefix. Without --prefix either, it is the empty prefix, which stands for all keys.
	match, deniedErr := policy.Explain(q.identity, access.Requirement{
		Permission: access.Permission(q.permission),
		Key:        cmp.Or(q.key, q.prefix),
		Prefix:     q.key == "",
		Owner:      q.owner,
	})
	result := policyJSON{Policy: policy.Hash(), Allowed: new(deniedErr == nil), Line: match.Line, Owner: match.Owner}
	err = a.show(result, func(w io.Writer) {
		switch {
		case deniedErr != nil:
			fmt.Fprintf(w, "denied: %v\n", deniedErr)
		case match.Owner != "":
			fmt.Fprintf(w, "allowed by the rule on line %d, which requires the owner %q\n", match.Line, match.Owner)
		default:
			fmt.Fprintf(w, "allowed by the rule on line %d\n", match.Line)
		}
	})
	if err == nil && deniedErr != nil {
		return &exitError{code: exitDenied}
	}
	return err
}
