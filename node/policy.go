package node

import (
	"bytes"
	"context"
	"fmt"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/base/smallfile"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/node/internal/jwtauth"
)

// This file loads the access policy, and reloads it while the node runs. reloadLoop calls [policyFile.poll]
// periodically, and [policyFile.reload] at SIGHUP. If the file becomes unreadable or invalid, the previous policy stays
// in force.
//
// A policy can list "issuers", such as Kubernetes, whose JWTs identify clients. issuers.Apply connects a policy to
// their public keys.

// policyInterval is how often the policy file is read. A change takes effect at the second read.
const policyInterval = 500 * time.Millisecond

func (n *Node) openIssuers(context.Context) (err error) {
	dir := filepath.Join(n.cfg.DataDir, "issuer-keys")
	n.issuers, err = jwtauth.New(dir, n.deps.Logger.Named("jwt"), n.deps.Registry, n.deps.DialService)
	return err
}

// openPolicy reads the policy, which reloadLoop keeps up to date.
func (n *Node) openPolicy() (*access.Control, error) {
	reader := new(smallfile.Reader)
	text, err := reader.ReadUpTo(n.cfg.Policy, access.MaxPolicyBytes)
	if err != nil {
		return nil, fmt.Errorf("read the policy: %w", err)
	}
	policy, err := parsePolicy(text, n.issuers)
	if err != nil {
		return nil, fmt.Errorf("invalid policy %s: %w", n.cfg.Policy, err)
	}
	n.policy = &policyFile{
		path:       n.cfg.Policy,
		reader:     reader,
		logger:     n.deps.Logger,
		issuers:    n.issuers,
		control:    access.NewControl(n.issuers.Apply(policy)),
		lastParsed: text,
		lastPolled: text,
	}
	n.registerReloadMetric("policy", n.policy.failed)
	return n.policy.control, nil
}

// parsePolicy validates a policy and the files that it names, for a start and a reload alike. Without an issuer's files,
// its clients could not authenticate, and would lose their leases.
func parsePolicy(text []byte, issuers *jwtauth.Issuers) (*access.Policy, error) {
	policy, err := access.Parse(text)
	if err != nil {
		return nil, err
	}
	return policy, issuers.CheckFiles(policy)
}

// keyQuotas returns the policy's limits on the number of keys under a prefix.
func (n *Node) keyQuotas() []protocol.PrefixQuota {
	if n.policy == nil {
		return nil
	}
	return n.policy.control.Policy().KeyQuotas()
}

// policyFile is the source of the policy. After the start only reloadLoop changes it.
type policyFile struct {
	path       string
	reader     *smallfile.Reader
	logger     hclog.Logger
	control    *access.Control // has the policy in force, which the servers consult
	issuers    *jwtauth.Issuers
	lastParsed []byte // the file's content when it was last parsed
	lastPolled []byte // the file's content at the last poll
	// p.unreadable is set if the last read failed, and p.invalid if lastParsed was rejected.
	unreadable, invalid atomic.Bool
}

func (p *policyFile) failed() bool { return p.unreadable.Load() || p.invalid.Load() }

// poll applies the file once two consecutive reads agree. A single read could see a half-written file, which can
// be a valid policy that lacks some restrictions.
func (p *policyFile) poll() {
	text, ok := p.read()
	if ok && bytes.Equal(text, p.lastPolled) {
		p.apply(text)
	}
	p.lastPolled = text
}

// reload applies the file immediately.
func (p *policyFile) reload() {
	if text, ok := p.read(); ok {
		p.apply(text)
	}
}

// read returns the file's content. Of consecutive failures, it logs only the first.
func (p *policyFile) read() (text []byte, ok bool) {
	text, err := p.reader.ReadUpTo(p.path, access.MaxPolicyBytes)
	wasUnreadable := p.unreadable.Swap(err != nil)
	if err != nil && !wasUnreadable {
		p.logger.Error("cannot read the policy; keeping the previous one", "error", err)
	}
	return text, err == nil
}

// apply replaces the policy if text is new and valid.
func (p *policyFile) apply(text []byte) {
	unchanged := bytes.Equal(text, p.lastParsed)
	// An invalid policy is tried again even if it is unchanged, because its only problem may have been a file of
	// an issuer.
	if unchanged && !p.invalid.Load() {
		return
	}
	p.lastParsed = text
	policy, err := parsePolicy(text, p.issuers)
	p.invalid.Store(err != nil)
	if err != nil {
		if !unchanged {
			p.logger.Error("the policy is invalid; keeping the previous one", "file", p.path, "error", err)
		}
		return
	}
	p.control.Replace(p.issuers.Apply(policy))
	p.logger.Info("reloaded the policy", "policy", policy.Hash())
}
