package access

import (
	"slices"
	"strings"
)

// KeySet is the set of keys that match any of some patterns.
type KeySet struct{ patterns []pattern }

// Holdable returns the keys that identity may hold as owner.
func (p *Policy) Holdable(identity, owner string) KeySet {
	var s KeySet
	for _, r := range p.rules {
		if r.grants(identity, Requirement{Permission: Hold, AnyKey: true}) && r.ownerAllowed(identity, owner) {
			s.patterns = append(s.patterns, r.keys...)
		}
	}
	return s
}

// ContainsAll reports whether s contains every key of an ordered collection. seek returns the first
// key that is not less than from. It is called at most once for each pattern, plus once.
func (s KeySet) ContainsAll(seek func(from string) (key string, ok bool, err error)) (bool, error) {
	for from := ""; ; {
		key, ok, err := seek(from)
		if err != nil || !ok {
			return err == nil, err
		}
		i := slices.IndexFunc(s.patterns, func(p pattern) bool { return p.matches(key) })
		if i < 0 {
			return false, nil
		}
		from = s.patterns[i].end()
	}
}

// end returns a string between the last key that p matches and the next key.
func (p pattern) end() string {
	if prefix, ok := strings.CutSuffix(string(p), "*"); ok {
		return prefix + "\xff" // keys are UTF-8, which never has this byte
	}
	return string(p) + "\x00"
}
