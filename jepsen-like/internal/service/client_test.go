package service

import (
	"fmt"
	"regexp"
	"testing"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/jepsen-like/internal/history"
)

func TestClientParsesValuesOfLongRuns(t *testing.T) {
	want := []int{1, 999_999, 1_000_000, 123_456_789}
	var body []byte
	for _, value := range want {
		body = fmt.Appendf(body, history.ValueFormat, value)
		body = append(body, "14:"...) // a response can have any format, such as one with length prefixes
	}
	c := client{valuePattern: regexp.MustCompile(history.ValuePattern)}
	assert.Equal(t, want, c.parseValues(body))
}
