package guard_test

import (
	"errors"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/guard"
	"github.com/leasenode/leasenode/lease"
)

func TestCheckAgainst(t *testing.T) {
	for _, c := range []struct {
		epoch, newest uint64
		stale         bool
	}{
		{1, 0, false},
		{5, 4, false},
		{5, 5, false},
		{4, 5, true},
		{9, 10, true},
		{lease.MaxEpoch - 1, lease.MaxEpoch, true},
		{lease.MaxEpoch, lease.MaxEpoch, false},
	} {
		err := guard.Token{Key: "orders/7", Epoch: c.epoch}.CheckAgainst(c.newest)
		var stale *guard.StaleError
		if errors.As(err, &stale) != c.stale {
			t.Errorf("epoch %d: CheckAgainst(%d) = %v, want stale: %v", c.epoch, c.newest, err, c.stale)
		}
		if c.stale && *stale != (guard.StaleError{Key: "orders/7", Epoch: c.epoch, Newest: c.newest}) {
			t.Errorf("epoch %d: CheckAgainst(%d) = %+v, want the key and both epochs", c.epoch, c.newest, stale)
		}
	}
}

func TestStaleErrorNamesKeyAndEpochs(t *testing.T) {
	err := guard.Token{Key: "orders/7", Epoch: 11}.CheckAgainst(12)
	for _, part := range []string{`"orders/7"`, "11", "12", "stop"} {
		if !strings.Contains(err.Error(), part) {
			t.Errorf("%q does not contain %s", err, part)
		}
	}
	if lease.CodeOf(err) != guard.CodeStale {
		t.Errorf("CodeOf = %q, want CodeStale", lease.CodeOf(err))
	}
}

func TestTokenValidate(t *testing.T) {
	for token, field := range map[guard.Token]string{
		{Key: "orders/7", Epoch: 1}:                  "",
		{Key: "orders/7", Epoch: lease.MaxEpoch}:     "",
		{Key: "orders/7"}:                            "epoch",
		{Key: "orders/7", Epoch: lease.MaxEpoch + 1}: "epoch",
		{Key: "", Epoch: 1}:                          "key",
		{Key: "orders\n7", Epoch: 1}:                 "key",
	} {
		err := token.Validate()
		invalid, rejected := errors.AsType[*lease.InvalidError](err)
		if rejected != (field != "") || (rejected && invalid.Field != field) {
			t.Errorf("Validate(%+v) = %v, want invalid field %q", token, err, field)
		}
	}
}

func TestTokenValidateFor(t *testing.T) {
	token := guard.Token{Key: "orders/7", Epoch: 1}
	assert.NoError(t, token.ValidateFor("orders/7"))
	for _, err := range []error{token.ValidateFor("orders/8"), token.ValidateFor(""), guard.Token{Key: "orders/7"}.ValidateFor("orders/7")} {
		if lease.CodeOf(err) != lease.CodeInvalid {
			t.Errorf("ValidateFor = %v, want INVALID", err)
		}
	}
}

func TestFencingGuideMatchesExample(t *testing.T) {
	example, err := os.ReadFile("example_test.go")
	require.NoError(t, err)
	guide, err := os.ReadFile("../../docs/guides/fencing.md")
	require.NoError(t, err)
	method := regexp.MustCompile(`(?ms)^func \(r \*resource\) access.*?^}$`)
	require.NotEmpty(t, method.Find(example))
	assert.Equal(t, string(method.Find(example)), string(method.Find(guide)))
}
