// Command notes serves each tenant's notes. With the argument "migrate", it migrates LEASENODE_DATABASE instead.
package main

import (
	"database/sql"
	"io"
	"log"
	"net/http"
	"os"
	"slices"
	"strings"
)

func main() {
	if slices.Equal(os.Args[1:], []string{"migrate"}) {
		if err := withDatabase(os.Getenv("LEASENODE_DATABASE"), migrate); err != nil {
			log.Fatal(err)
		}
		return
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /leasenode", callback)
	mux.HandleFunc("POST /notes", addNote)
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), mux))
}

func addNote(w http.ResponseWriter, r *http.Request) {
	serve(w, r, func(db *sql.DB) error {
		body, err := io.ReadAll(r.Body)
		if err != nil {
			return err
		}
		_, err = db.Exec("INSERT INTO notes (body) VALUES (?)", string(body))
		return err
	})
}

// isCustomer stands in for a lookup in your list of customers.
func isCustomer(key string) bool {
	return strings.HasPrefix(key, "customer-")
}
