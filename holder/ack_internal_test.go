package holder

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestTimingProofUsesTheMarginsOfTheCode(t *testing.T) {
	c := Config{TTL: 10 * time.Second}.withDefaults()
	terms := timing{ttl: c.TTL, margin: c.Margin}
	margin, hard := c.TTL-terms.deadline(c.TTL), c.TTL-terms.hardDeadline(c.TTL)
	divisor := c.TTL.Seconds() / margin.Seconds()
	for _, want := range []struct{ path, text string }{
		{"../docs/spec/timing.smt2", fmt.Sprintf("(define-fun default-margin () Real (/ 1.0 %v.0))", divisor)},
		{"../docs/spec/timing.smt2", fmt.Sprintf("(define-fun hard-share () Real (/ 1.0 %v.0))", margin.Seconds()/hard.Seconds())},
		{"../clients/typescript/src/holder.ts", fmt.Sprintf("{ marginMs = ttlMs / %v,", divisor)},
		{"../clients/python/src/leasenode/_holder.py", fmt.Sprintf("margin=ttl / %v if", divisor)},
	} {
		source, err := os.ReadFile(want.path)
		require.NoError(t, err)
		if !strings.Contains(string(source), want.text) {
			t.Errorf("%s does not contain %q", want.path, want.text)
		}
	}
}

func TestMarginGrowsWithAGrantBeyondTheTTL(t *testing.T) {
	terms := timing{ttl: 10 * time.Second, margin: 2 * time.Second}
	for remaining, want := range map[time.Duration]time.Duration{
		5 * time.Second: 3 * time.Second, 10 * time.Second: 8 * time.Second, 20 * time.Hour: 16 * time.Hour,
	} {
		if got := terms.deadline(terms.countable(remaining)); got != want {
			t.Errorf("deadline with %v remaining: got %v, want %v", remaining, got, want)
		}
	}
}
