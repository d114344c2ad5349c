package jwtauth

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
	"github.com/leasenode/leasenode/internal/base/smallfile"
	"github.com/leasenode/leasenode/internal/server/access"
)

const (
	// minRefreshInterval is how often a file is read, and the least time between two fetches.
	minRefreshInterval = 2 * time.Second
	// refreshInterval limits how long a withdrawn key works while the issuer is reachable.
	refreshInterval = time.Minute
)

// keySet is the content of a JWKS. It is immutable.
type keySet struct {
	digest [sha256.Size]byte // of the document, to detect a change
	keys   []jose.JSONWebKey
}

// parseKeys parses a JWKS. It skips keys that cannot verify signatures, following RFC 7517. An empty list is
// valid, and withdraws all keys.
func parseKeys(text []byte) (*keySet, error) {
	var document struct{ Keys []json.RawMessage }
	if err := json.Unmarshal(text, &document); err != nil || document.Keys == nil {
		return nil, errors.New(`not a JWKS: expected a JSON object with "keys"`)
	}
	set := &keySet{digest: sha256.Sum256(text)}
	for _, raw := range document.Keys {
		var key jose.JSONWebKey
		if err := key.UnmarshalJSON(raw); err != nil {
			continue
		}
		if key.IsPublic() && (key.Use == "" || key.Use == "sig") {
			set.keys = append(set.keys, key)
		}
	}
	return set, nil
}

// CheckFiles returns an error if a jwks_file, ca_file or token_file of the policy is missing or invalid. It does not
// contact the issuers.
func (i *Issuers) CheckFiles(policy *access.Policy) error {
	for _, issuer := range policy.Issuers() {
		if err := checkFiles(&i.files, issuer.KeySource); err != nil {
			return fmt.Errorf("issuer %s: %w; correct that file, or remove the issuer", issuer.URL, err)
		}
	}
	return nil
}

func checkFiles(files *smallfile.Reader, from access.KeySource) error {
	if from.JWKSFile == "" {
		_, err := newTransport(files, from)
		return err
	}
	text, err := files.ReadText(from.JWKSFile)
	if err != nil {
		return fmt.Errorf("jwks_file: %w", err)
	}
	if _, err := parseKeys(text); err != nil {
		return fmt.Errorf("jwks_file: %s: %w", from.JWKSFile, err)
	}
	return nil
}

// source keeps the keys of one issuer current, while verifiers read them concurrently.
//
// If the policy sets JWKSFile, the keys are read from that file. Otherwise, they are fetched from the issuer's
// URL, and a copy is saved in dir, so that a node can restart while the issuer is down.
type source struct {
	access.KeySource
	files         *smallfile.Reader
	dial          Dialer // nil for TCP
	dir           string
	log           hclog.Logger
	failures      prometheus.Counter
	refreshed     prometheus.Gauge
	stop          context.CancelFunc
	refreshWanted chan struct{} // a verifier signals it if no current key fits a token

	// keys is never nil.
	keys atomic.Pointer[keySet]
	// Refreshes are numbered from 1. These are the numbers of the last one that has started, and of the last one
	// that has succeeded. They tell a verifier whether the keys were fetched after it first saw a token.
	lastStarted, lastSucceeded atomic.Uint64
	saved                      []byte // the content at savedPath; only refreshLoop uses it
}

func (s *source) savedPath() string {
	return filepath.Join(s.dir, fmt.Sprintf("%x.json", sha256.Sum256([]byte(s.URL))))
}

// load reads the keys that are on disk. If there are none, the first refresh fetches them or says why not.
func (s *source) load() {
	s.keys.Store(&keySet{})
	if text, err := s.files.ReadText(cmp.Or(s.JWKSFile, s.savedPath())); err == nil {
		if set, err := parseKeys(text); err == nil {
			s.keys.Store(set)
			s.saved = text
		}
	}
}

// refreshLoop refreshes the keys until ctx ends. It reads a file every 2 s. It fetches from an issuer every
// minute, or sooner if a verifier asks for it. After failures, it retries in 2 s, 4 s, 8 s and so on, up to a
// minute.
func (s *source) refreshLoop(ctx context.Context) {
	failures := 0
	for {
		err := s.refresh(ctx)
		if ctx.Err() != nil {
			return
		}
		interval := refreshInterval
		if err != nil {
			if failures == 0 {
				s.log.Error("issuer key refresh failed; keeping the previous keys", "error", err)
			}
			s.failures.Inc()
			const maxDoublings = 10 // keeps the shift from overflowing
			backoff := minRefreshInterval << min(failures, maxDoublings)
			interval = min(backoff, refreshInterval)
			failures++
		} else if failures > 0 {
			s.log.Info("issuer key refresh recovered")
			failures = 0
		}
		// A verifier cannot cut this first part of the wait short, so forged tokens cannot flood the issuer with
		// requests.
		sleep(ctx, minRefreshInterval, nil)
		if s.JWKSFile == "" {
			sleep(ctx, interval-minRefreshInterval, s.refreshWanted)
		}
	}
}

// sleep returns after d, when ctx ends, or when interrupt, which may be nil, is signaled.
func sleep(ctx context.Context, d time.Duration, interrupt <-chan struct{}) {
	select {
	case <-ctx.Done():
	case <-interrupt:
	case <-time.After(d):
	}
}

// refresh reads the keys once, publishes them, and saves them if they came from the network. If they cannot be
// read, the previous keys stay in use.
func (s *source) refresh(ctx context.Context) error {
	number := s.lastStarted.Add(1)
	text, err := fetch(ctx, s.files, s.dial, s.KeySource)
	if err != nil {
		return err
	}

	set, err := parseKeys(text)
	if err != nil {
		return fmt.Errorf("%s: %w", cmp.Or(s.JWKSFile, s.URL), err)
	}
	if set.digest != s.keys.Load().digest {
		s.keys.Store(set)
		s.log.Info("loaded issuer keys", "keys", len(set.keys))
	}
	s.lastSucceeded.Store(number)
	s.refreshed.SetToCurrentTime()
	if s.JWKSFile == "" && !bytes.Equal(text, s.saved) {
		if err := s.save(text); err != nil {
			_ = os.Remove(s.savedPath()) // a restart must not bring back withdrawn keys
			s.saved = nil
			s.log.Warn("cannot save issuer keys", "error", err)
		}
	}
	return nil
}

func (s *source) save(text []byte) error {
	if err := os.MkdirAll(s.dir, 0o700); err != nil {
		return err
	}
	if err := atomicfile.Write(s.savedPath(), text, 0o600); err != nil {
		return err
	}
	s.saved = text
	return nil
}
