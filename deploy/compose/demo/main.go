// Command demo is one replica of a service that runs behind "leasenode proxy --sqlite". It counts each
// tenant's requests in the tenant's SQLite database, which the proxy moves from owner to owner.
package main

import (
	"database/sql"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"

	_ "modernc.org/sqlite" // the driver
)

func main() {
	hostname, err := os.Hostname()
	if err != nil {
		log.Fatal(err)
	}

	http.HandleFunc("/tenants/{key}/", func(w http.ResponseWriter, r *http.Request) {
		count, err := countRequest(r.Header.Get("Leasenode-Database"))
		if err != nil {
			http.Error(w, err.Error(), http.StatusInternalServerError)
			return
		}
		fmt.Fprintf(w, "%s epoch %s request %d\n", hostname, r.Header.Get("Leasenode-Epoch"), count)
	})

	http.HandleFunc("/tenants/{key}/owner", func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, hostname)
	})
	// Only the proxy may connect, because any other client could forge the headers.
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), nil))
}

// countRequest records a request, and returns its number. It opens the database each time, because
// the path changes when the tenant moves.
func countRequest(path string) (int64, error) {
	if path == "" {
		return 0, errors.New("the request names no database: start the proxy with --sqlite")
	}

	// The proxy also takes the write lock, and it makes commits durable.
	db, err := sql.Open("sqlite", path+"?_pragma=busy_timeout(30000)&_pragma=synchronous(NORMAL)")
	if err != nil {
		return 0, err
	}
	defer db.Close()

	if _, err := db.Exec("CREATE TABLE IF NOT EXISTS requests (number INTEGER PRIMARY KEY, time TEXT)"); err != nil {
		return 0, err
	}
	result, err := db.Exec("INSERT INTO requests (time) VALUES (datetime())")
	if err != nil {
		return 0, err
	}
	return result.LastInsertId()
}
