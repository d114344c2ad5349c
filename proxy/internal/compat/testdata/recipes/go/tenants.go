package main

import (
	"database/sql"
	"fmt"
	"log"
	"net/http"
	"os"
	"path/filepath"

	_ "modernc.org/sqlite"
)

func withDatabase(path string, use func(*sql.DB) error) error {
	db, err := sql.Open("sqlite", path+"?_pragma=busy_timeout(30000)&_txlock=immediate")
	if err != nil {
		return err
	}
	defer db.Close()
	return use(db)
}

// serve calls use with the request's database, and responds with the outcome.
func serve(w http.ResponseWriter, r *http.Request, use func(*sql.DB) error) {
	if err := withDatabase(r.Header.Get("Leasenode-Database"), use); err != nil {
		log.Print(err)
		w.WriteHeader(http.StatusInternalServerError)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

func callback(w http.ResponseWriter, r *http.Request) {
	switch {
	case r.Header.Get("Leasenode-Event") != "start":
		w.WriteHeader(http.StatusNoContent)
	case !isCustomer(r.Header.Get("Leasenode-Key")):
		w.WriteHeader(http.StatusNotFound)
	default:
		serve(w, r, migrate)
	}
}

// migrate does nothing for a tenant that a newer release has migrated.
func migrate(db *sql.DB) error {
	files, err := filepath.Glob("migrations/*.sql")
	if err != nil {
		return err
	}
	var version int
	if err := db.QueryRow("PRAGMA user_version").Scan(&version); err != nil {
		return err
	}
	for ; version < len(files); version++ {
		script, err := os.ReadFile(files[version])
		if err != nil {
			return err
		}
		if _, err := db.Exec(fmt.Sprintf("%s\nPRAGMA user_version = %d", script, version+1)); err != nil {
			return fmt.Errorf("%s: %w", files[version], err)
		}
	}
	return nil
}
