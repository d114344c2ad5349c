package main

import (
	"errors"
	"io/fs"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
)

func TestWhatIsWrittenIsRead(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s.csv")
	w, err := createSeries(path, []string{"a", "b"})
	if err != nil {
		t.Fatal(err)
	}
	rows := [][]float64{{1, 0.5}, {1e9, -3}}
	for n, row := range rows {
		if err := w.add(row); err != nil {
			t.Fatal(err)
		}
		s, err := readSeries(path) // before it is closed
		if err != nil || !reflect.DeepEqual(s.rows, rows[:n+1]) {
			t.Fatalf("after %d rows: %v, %v", n+1, s.rows, err)
		}
	}
	if err := w.add([]float64{1}); err == nil {
		t.Error("a row that is too short was taken")
	}
	if err := w.close(); err != nil {
		t.Error(err)
	}
	s, err := readSeries(path)
	if err != nil || !reflect.DeepEqual(s.column("b"), []float64{0.5, -3}) || s.column("c") != nil {
		t.Errorf("got %v, %v", s, err)
	}
}

func TestWhatIsNoSeriesIsRejected(t *testing.T) {
	for _, text := range []string{"", "a,b\n1\n", "a\nx\n"} {
		if _, err := parseSeries(strings.NewReader(text)); err == nil {
			t.Errorf("%q was read", text)
		}
	}
	if _, err := readSeries(filepath.Join(t.TempDir(), "none")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a missing file: %v", err)
	}
}

func TestJudge(t *testing.T) {
	of := func(values ...float64) series {
		s := series{columns: []string{"v"}}
		for _, v := range values {
			s.rows = append(s.rows, []float64{v})
		}
		return s
	}
	slack := bound{column: "v", growth: 0.1, slack: 1}
	for _, c := range []struct {
		name        string
		s           series
		bound       bound
		early, late float64
		flat        bool
	}{
		{"level", of(0, 10, 10, 10, 10, 10, 10, 10, 10, 10), slack, 10, 10, true},
		{"warm-up is left out", of(900, 10, 10, 10, 10, 10, 10, 10, 10, 10), slack, 10, 10, true},
		{"within the bound", of(0, 10, 10, 10, 10, 10, 10, 10, 12, 12), slack, 10, 12, true},
		{"beyond it", of(0, 10, 10, 10, 10, 10, 10, 10, 12.2, 12.2), slack, 10, 12.2, false},
		{"one outlier", of(0, 10, 10, 10, 10, 10, 10, 10, 99, 10, 10), slack, 10, 10, true},
		{"falling", of(0, 10, 10, 10, 10, 10, 10, 10, 1, 1), slack, 10, 1, true},
		{"too short", of(1, 1), slack, 0, 0, false},
		{"no such column", of(0, 10, 10, 10, 10, 10, 10, 10, 10, 10), bound{column: "w"}, 0, 0, false},
	} {
		window := 0.2
		if c.name == "one outlier" {
			window = 0.3
		}
		got := c.s.judge([]bound{c.bound}, 0.1, window)[0]
		if got.flat != c.flat || got.early != c.early || got.late != c.late {
			t.Errorf("%s: got %+v", c.name, got)
		}
	}
}
