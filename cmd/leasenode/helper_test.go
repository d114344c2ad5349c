package main

import (
	"database/sql"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
)

// runHelper lets tests run the test binary as another program. With other arguments, it returns.
//
//   - "leasenode ARG..." is the command itself.
//   - "guard ARG..." is its guard, for a command that a test runs in its own process.
//   - "read" reads the database in $LEASENODE_DATABASE, and "note TEXT" adds a note to it.
//   - "relay ADDRESS" listens on $PORT, as an application would, and forwards to the test's server.
func runHelper(args []string) {
	if len(args) > 0 && args[0] == "leasenode" {
		os.Args = args
		main()
	}
	if len(args) > 0 && args[0] == "guard" {
		main()
	}
	if len(args) == 1 && args[0] == "read" {
		exitAfterStatement("SELECT * FROM sqlite_schema")
	}
	if len(args) == 2 && args[0] == "note" {
		exitAfterStatement("INSERT INTO notes VALUES (?)", args[1])
	}
	if len(args) != 2 || args[0] != "relay" {
		return
	}
	relay := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: args[1]})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), relay))
}

func exitAfterStatement(statement string, args ...any) {
	db, err := sql.Open("sqlite", os.Getenv("LEASENODE_DATABASE"))
	if err == nil {
		_, err = db.Exec(statement, args...)
	}
	if err != nil {
		log.Fatal(err)
	}
	os.Exit(0)
}
