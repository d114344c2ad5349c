package main

import (
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
)

// runHelper lets tests run the test binary as another program. With other arguments, it returns.
//
//   - "leasenode ARG..." is the command itself.
//   - "relay ADDRESS" listens on $PORT, as an application would, and forwards to the test's server.
func runHelper(args []string) {
	if len(args) > 0 && args[0] == "leasenode" {
		os.Args = args
		main()
	}
	if len(args) != 2 || args[0] != "relay" {
		return
	}
	relay := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: args[1]})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), relay))
}
