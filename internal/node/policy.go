package node

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/api/access"
	"github.com/leasenode/leasenode/internal/jwtauth"
)

// policyInterval is how often the file of the policy is read.
const policyInterval = time.Second

func (n *Node) openIssuers(context.Context) (err error) {
	n.issuers, err = jwtauth.New(filepath.Join(n.cfg.DataDir, "issuer-keys"), n.parts.Logger.Named("jwt"), n.parts.Registry)
	return err
}

// openPolicy reads the policy, which reloadLoop keeps up to date.
func (n *Node) openPolicy() (*access.Control, error) {
	text, err := os.ReadFile(n.cfg.Policy)
	if err != nil {
		return nil, fmt.Errorf("read the policy: %w", err)
	}
	policy, err := access.Parse(text)
	if err != nil {
		return nil, fmt.Errorf("the policy %s cannot be used: %w", n.cfg.Policy, err)
	}
	n.policy = &policyFile{path: n.cfg.Policy, logger: n.parts.Logger, issuers: n.issuers, control: access.NewControl(n.issuers.Apply(policy)), text: text}
	return n.policy.control, nil
}

// policyFile is the source of the policy. After the start only reloadLoop uses it.
type policyFile struct {
	path       string
	logger     hclog.Logger
	control    *access.Control
	issuers    *jwtauth.Issuers
	text       []byte // the content that was read last
	unreadable bool   // the last read failed, which is logged once
}

// reload applies the file if its content has changed. An invalid file leaves the policy as it is.
func (p *policyFile) reload() {
	text, err := os.ReadFile(p.path)
	if err != nil && !p.unreadable {
		p.logger.Error("the policy stays as it was", "error", err)
	}
	if p.unreadable = err != nil; p.unreadable || bytes.Equal(text, p.text) {
		return
	}
	p.text = text
	policy, err := access.Parse(text)
	if err != nil {
		p.logger.Error("the policy stays as it was", "file", p.path, "error", err)
		return
	}
	p.control.Replace(p.issuers.Apply(policy))
	p.logger.Info("another policy is in force", "policy", policy.Hash())
}
