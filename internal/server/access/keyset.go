package access

import (
	"slices"
	"strings"
)

// KeySet is a set of keys, given as patterns such as "leader" or "jobs/*". The leader uses it to find the keys
// of a session that the client may no longer hold.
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

// Contains reports whether key is in s.
func (s KeySet) Contains(key string) bool { return s.match(key) >= 0 }

// match returns the index of the first pattern that matches key, or -1.
func (s KeySet) match(key string) int {
	return slices.IndexFunc(s.patterns, func(p pattern) bool { return p.matches(key) })
}

// Outside returns up to limit keys of a sorted collection that s does not contain. It reads the
// collection with seek, which returns the first key that is not less than from.
//
// When a key matches a pattern, Outside skips all keys of that pattern in one step. So it calls
// seek at most once for each pattern, once for each result, and once to find the end.
func (s KeySet) Outside(limit int, seek func(from string) (key string, ok bool, err error)) (keys []string, err error) {
	from := ""
	for len(keys) < limit {
		key, ok, err := seek(from)
		if err != nil {
			return keys, err
		}
		if !ok { // the end of the collection
			return keys, nil
		}
		if i := s.match(key); i >= 0 {
			from = s.patterns[i].end()
		} else {
			keys = append(keys, key)
			from = key + "\x00" // the first string after key
		}
	}
	return keys, nil
}

// end returns a string between the last key that p matches and the next key.
func (p pattern) end() string {
	if prefix, ok := strings.CutSuffix(string(p), "*"); ok {
		return prefix + "\xff" // keys are UTF-8, which never has this byte
	}
	return string(p) + "\x00"
}
