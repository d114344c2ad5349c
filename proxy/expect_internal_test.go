package proxy

import (
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// If this fails after an upgrade of Go, see whether TestForwardingIsInvisible still needs forgetExpectation.
func TestExpectationIsForgottenWithThisGo(t *testing.T) {
	require.False(t, newSystem().keepsExpectation)

	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		field := reflect.ValueOf(w).Elem().FieldByName(expectationField)
		assert.False(t, field.IsZero())
		forgetExpectation(w)
		assert.True(t, field.IsZero())
	}))
	defer server.Close()
	request, err := http.NewRequestWithContext(t.Context(), http.MethodPost, server.URL, strings.NewReader("a"))
	require.NoError(t, err)
	request.Header.Set("Expect", "100-continue")
	response, err := server.Client().Do(request)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
}
