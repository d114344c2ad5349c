package quote_test

import (
	"os/exec"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/internal/test/quotetest"
)

// readable lists strings that need no escaping.
var readable = []string{"a/b:1", "tenant-ä", "заказ", "订单", "主キー", "🙂", "e\u0301", "नमस्ते"}

func TestQuoting(t *testing.T) {
	for in, want := range map[string]string{
		"":     `""`,
		"a b":  `"a b"`,
		`a\b`:  `"a\\b"`,
		`it's`: `"it's"`,
		"-":    "-",

		"a\u202eb":    `"a\u202eb"`,    // right-to-left override
		"a\u200bb":    `"a\u200bb"`,    // zero-width space
		"a\u3164b":    `"a\u3164b"`,    // Hangul filler
		"a\U000e0041": `"a\U000e0041"`, // an invisible tag character
		"a\xff":       `"a\xff"`,       // invalid UTF-8
		"a\u00a0":     `"a\u00a0"`,     // no-break space
		"\ufffd":      "\ufffd",        // the replacement character is visible
	} {
		assert.Equal(t, want, quote.Cell(in), "Cell")
	}
	for _, s := range readable {
		assert.Equal(t, s, quote.Cell(s), "Cell")
		assert.Equal(t, s, quote.Escape(s), "Escape")
		assert.Equal(t, s, quote.EscapeJSON(s), "EscapeJSON")
	}
	for in, want := range map[string]string{
		"a\u202eb\n\x1b\xff": "a\\u202eb\n\\x1b\\xff", // the newline stays
		`"\u202e"`:           `"\u202e"`,              // is already escaped
		"\x7f\u0085":         `\x7f\u0085`,            // control characters
	} {
		assert.Equal(t, want, quote.Escape(in), "Escape")
	}
	// JSON writes U+E0041 as a surrogate pair.
	assert.Equal(t, "\"\\udb40\\udc41\\u007f\"\n", quote.EscapeJSON("\"\U000e0041\x7f\"\n"), "EscapeJSON")
	for in, want := range map[string]string{
		"a/b:1": "a/b:1", "": "''", "a b": "'a b'", "it's": `'it'\''s'`, "$x": "'$x'", "-": "-", "ä": "'ä'",
	} {
		assert.Equal(t, want, quote.ShellWord(in), "ShellWord")
	}
}

// TestShellWords checks that a shell reads back what was quoted.
func TestShellWords(t *testing.T) {
	bash, err := exec.LookPath("bash")
	if err != nil {
		t.Skip("bash is not installed")
	}
	specialToShell := []string{"it's", `a\b`, "a\xffb", "\x1b", "$x `y`"}
	for _, text := range slices.Concat(specialToShell, quotetest.Deceptive(), readable) {
		// Try the text alone, and between other characters that need quoting.
		for _, s := range []string{text, "a " + text + "'1\\"} {
			word := quote.ShellWord(s)
			if r := quotetest.Raw(word); r != "" {
				t.Errorf("ShellWord(%q) leaves %q unescaped", s, r)
			}
			got, err := exec.Command(bash, "-c", "printf %s "+word).Output()
			if err != nil || string(got) != s {
				t.Errorf("bash reads %s as %q instead of %q: %v", word, got, s, err)
			}
		}
	}
}
