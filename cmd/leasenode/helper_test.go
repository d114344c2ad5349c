package main

import (
	"fmt"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"

	"github.com/leasenode/leasenode/internal/base/lifeline"
)

// runHelper lets the shell scripts of tests run the test binary as a small helper program. If args name a helper,
// it runs that and exits. Otherwise, it returns.
func runHelper(args []string) {
	if len(args) != 2 {
		return
	}
	switch args[0] {
	case "relay": // listens on $PORT, as an application would, and forwards to the test's server at args[1]
		log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: args[1]})))
	case "token": // prints the token of the supervisor at args[1]
		token, err := lifeline.Connect(args[1])
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(token)
		os.Exit(0)
	}
}
