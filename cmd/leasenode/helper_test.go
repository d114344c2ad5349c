package main

import (
	"context"
	"database/sql"
	"errors"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
)

// runHelper lets tests run the test binary as another program. With other arguments, it returns.
//
//   - "leasenode ARG..." is the command itself.
//   - "edit ENDPOINT STORE COMMAND..." is "database exec tenants/k" with a long lease, and "guard ARG..." is its guard.
//   - "read" reads the database in $LEASENODE_DATABASE, and "note TEXT" adds a note to it.
//   - "relay ADDRESS" listens on $PORT, as an application would, and forwards to the test's server.
func runHelper(args []string) {
	if len(args) > 0 && args[0] == "leasenode" {
		os.Args = args
		main()
	}
	if len(args) > 3 && args[0] == "edit" {
		if err := editUnderLongLease(context.Background(), args[1], args[2], args[3:]); err != nil {
			log.Fatal(err)
		}
		os.Exit(0)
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

// editUnderLongLease needs a process of its own, because a supervisor ends all children of its process.
func editUnderLongLease(ctx context.Context, endpoint, storeURL string, command []string) error {
	c, err := client.Dial([]string{endpoint})
	if err != nil {
		return err
	}
	defer c.Close()
	store, err := openStoreOf(ctx, storeURL, "tenants/k")
	if err != nil {
		return err
	}
	defer store.Close()
	if err := store.Bind(ctx, c, holder.NewClock()); err != nil {
		return err
	}
	h, err := holder.New(c, holder.Config{TTL: time.Hour})
	if err != nil {
		return err
	}
	defer h.Close()
	l, err := h.Acquire(ctx, "tenants/k")
	if err != nil {
		return err
	}
	a := &app{env: os.Environ(), stdout: os.Stdout, stderr: os.Stderr}
	err = a.editDatabase(ctx, store, l, execution{Command: a.execCommand(l, holder.DefaultTTL, command)})
	return errors.Join(err, l.Release(ctx))
}
