package sqliteapp

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"testing"
	"time"
)

func TestAppReportsItsRows(t *testing.T) {
	path := filepath.Join(t.TempDir(), "tenant.db")
	if err := Create(path, 5); err != nil {
		t.Fatal(err)
	}
	var a app
	for _, step := range []struct{ method, target, rows string }{
		{http.MethodPost, CallbackPath, "0"},
		{http.MethodGet, "/", "5"},
		{http.MethodPost, "/?rows=10", "15"},
		{http.MethodPost, "/?rows=1", "16"},
		{http.MethodGet, "/", "16"},
		{http.MethodGet, "/?scan", "16"},
	} {
		request := httptest.NewRequest(step.method, step.target, nil)
		request.Header.Set("Leasenode-Database", path)
		response := httptest.NewRecorder()
		a.ServeHTTP(response, request)
		if got := response.Header().Get(RowsHeader); got != step.rows {
			t.Fatalf("%s %s: %q rows, want %s: %s", step.method, step.target, got, step.rows, response.Body)
		}
	}
}

func TestRewriteChangesThatManyRows(t *testing.T) {
	path := filepath.Join(t.TempDir(), "tenant.db")
	if err := Create(path, 50); err != nil {
		t.Fatal(err)
	}
	var a app
	if _, err := a.execute(httptest.NewRequest(http.MethodPost, "/?rows=1&rewrite=20", nil), path); err != nil {
		t.Fatal(err)
	}
	db, _ := a.database(path)
	var changes int
	if err := db.QueryRow(`SELECT total_changes()`).Scan(&changes); changes != 21 || err != nil {
		t.Errorf("%d rows have changed, %v, want 20 and a new one", changes, err)
	}
}

func TestAlarmTakesEffectOnceAndShowsAnEarlyCall(t *testing.T) {
	path := filepath.Join(t.TempDir(), "tenant.db")
	inAnHour := fmt.Sprint(time.Now().Add(time.Hour).UnixMilli())
	var a app
	var response *httptest.ResponseRecorder
	for _, target := range []string{"/?arm=1", "/?rows=1&move=" + inAnHour, AlarmPath, AlarmPath, "/?delivered"} {
		request := httptest.NewRequest(http.MethodPost, target, nil)
		request.Header.Set("Leasenode-Database", path)
		response = httptest.NewRecorder()
		a.ServeHTTP(response, request)
		if response.Code != http.StatusOK {
			t.Fatalf("%s: %s", target, response.Body)
		}
	}
	lateness, err := time.ParseDuration(response.Header().Get(LatenessHeader) + "ns")
	if count := response.Header().Get(RowsHeader); count != "1" || err != nil || lateness.Round(time.Hour) != -time.Hour {
		t.Errorf("%s alarms, %v late, %v, want one that is an hour early", count, lateness, err)
	}
}
