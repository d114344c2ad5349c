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
	digest [sha256.Size]byte
	keys   []jose.JSONWebKey
}

// parseKeys skips keys that cannot verify signatures, following RFC 7517. An empty list is valid
// and withdraws all keys.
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

// CheckKeyFiles returns an error if a jwks_file of the policy is missing or invalid.
func CheckKeyFiles(policy *access.Policy) error {
	for _, issuer := range policy.Issuers() {
		if issuer.JWKSFile == "" {
			continue
		}
		text, err := os.ReadFile(issuer.JWKSFile)
		if err == nil {
			_, err = parseKeys(text)
		}
		if err != nil {
			return fmt.Errorf("jwks_file of %s: %w", issuer.URL, err)
		}
	}
	return nil
}

// source has the keys of one issuer.
type source struct {
	access.KeySource
	dir       string
	log       hclog.Logger
	failures  prometheus.Counter
	refreshed prometheus.Gauge
	stop      context.CancelFunc
	wanted    chan struct{} // requests an early refresh

	// keys is never nil.
	keys atomic.Pointer[keySet]
	// started numbers the refreshes. succeeded is the number of the last successful one.
	started, succeeded atomic.Uint64
	saved              []byte // the content at savedPath; only refreshLoop uses it
}

func (s *source) savedPath() string {
	return filepath.Join(s.dir, fmt.Sprintf("%x.json", sha256.Sum256([]byte(s.URL))))
}

// load reads the keys that are on disk. If there are none, the first refresh fetches them or says why not.
func (s *source) load() {
	s.keys.Store(&keySet{})
	if text, err := os.ReadFile(cmp.Or(s.JWKSFile, s.savedPath())); err == nil {
		if set, err := parseKeys(text); err == nil {
			s.keys.Store(set)
			s.saved = text
		}
	}
}

// refreshLoop reads the keys periodically, until ctx ends. It fetches them early if a token may need a
// new key, and after a failure, with exponential backoff.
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
			interval = min(minRefreshInterval<<min(failures, 10), refreshInterval)
			failures++
		} else if failures > 0 {
			s.log.Info("issuer key refresh recovered")
			failures = 0
		}
		sleep(ctx, minRefreshInterval, nil)
		if s.JWKSFile == "" {
			sleep(ctx, interval-minRefreshInterval, s.wanted)
		}
	}
}

func sleep(ctx context.Context, d time.Duration, interrupt <-chan struct{}) {
	select {
	case <-ctx.Done():
	case <-interrupt:
	case <-time.After(d):
	}
}

func (s *source) refresh(ctx context.Context) error {
	number := s.started.Add(1)
	text, err := fetch(ctx, s.KeySource)
	if err != nil {
		return err
	}

	set, err := parseKeys(text)
	if err != nil {
		return err
	}
	if set.digest != s.keys.Load().digest {
		s.keys.Store(set)
		s.log.Info("loaded issuer keys", "keys", len(set.keys))
	}
	s.succeeded.Store(number)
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
