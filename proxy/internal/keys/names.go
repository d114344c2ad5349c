package keys

import (
	"encoding/hex"
	"strings"
	"unicode"
)

// This file compares names loosely, because applications parse them loosely. The proxy routes a request by one name,
// such as the query parameter room_id. If the request also has "Room-ID" or "room_id[0]", the application might read
// its key from there, and work on another tenant than the one that the proxy has routed.

// fold removes differences of case. Going through upper case also maps letters such as 'ſ' to 's'.
func fold(s string) string { return strings.ToLower(strings.ToUpper(s)) }

// skeleton returns the letters and digits of a name, in lower case: "Room_ID" becomes "roomid". Some
// parser may confuse two names that have the same skeleton.
func skeleton(name string) string {
	return strings.Map(func(c rune) rune {
		if unicode.IsLetter(c) || unicode.IsDigit(c) {
			return c
		}
		return -1 // drops the character
	}, fold(name))
}

// hasSkeleton reports whether some parser could read name as a name with the skeleton want.
//
// A parser may end a name at a bracket or a NUL byte, or ignore those characters. So name is split there, and
// matches if its first few parts add up to want. For "room", that is true of "room[0]" and "ro[om", but not of
// "room_type" or "filter[room]".
func hasSkeleton(name, want string) bool {
	mayEnd := func(c rune) bool { return c == '[' || c == ']' || c == 0 }
	matched := 0 // the length of the prefix of want that the parts so far add up to
	for part := range strings.FieldsFuncSeq(unescape(name), mayEnd) {
		next := skeleton(part)
		if !strings.HasPrefix(want[matched:], next) {
			return false
		}
		matched += len(next)
		if matched == len(want) {
			return true
		}
	}
	return false
}

// unescape decodes the valid percent-escapes of s, and keeps the others.
func unescape(s string) string {
	before, after, found := strings.Cut(s, "%")
	if !found {
		return s
	}
	decoded := []byte(before)
	for part := range strings.SplitSeq(after, "%") {
		// Each part follows a "%". It is a valid escape if it begins with two hexadecimal digits.
		b, _ := hex.DecodeString(part[:min(2, len(part))])
		if len(b) == 1 {
			decoded = append(decoded, b[0])
			decoded = append(decoded, part[2:]...)
		} else {
			decoded = append(decoded, '%')
			decoded = append(decoded, part...)
		}
	}
	return string(decoded)
}
