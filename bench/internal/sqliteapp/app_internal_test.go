package sqliteapp

import (
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
)

func TestReportedRowsAreInTheFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "tenant.db")
	if err := CheckRows(t.Context(), path, 0); err == nil {
		t.Error("CheckRows() accepts a missing database")
	}
	var a app
	for _, step := range []struct{ method, target, rows string }{
		{http.MethodGet, "/", "0"},
		{http.MethodPost, "/?rows=10", "10"},
		{http.MethodPost, "/?rows=1", "11"},
		{http.MethodGet, "/", "11"},
	} {
		request := httptest.NewRequest(step.method, step.target, nil)
		request.Header.Set("Leasenode-Database", path)
		response := httptest.NewRecorder()
		a.ServeHTTP(response, request)
		if got := response.Header().Get(RowsHeader); got != step.rows {
			t.Fatalf("%s %s: %q rows, want %s: %s", step.method, step.target, got, step.rows, response.Body)
		}
	}
	if err := CheckRows(t.Context(), path, 11); err != nil {
		t.Error(err)
	}
	if err := CheckRows(t.Context(), path, 12); err == nil {
		t.Error("CheckRows() accepts a database that lacks a row")
	}
}
