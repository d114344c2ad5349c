package main

import (
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
)

// runHelper lets the shell scripts of tests run the test binary as "relay ADDRESS". That listens on $PORT, as an
// application would, and forwards to the test's server. With other arguments, runHelper returns.
func runHelper(args []string) {
	if len(args) != 2 || args[0] != "relay" {
		return
	}
	relay := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: args[1]})
	log.Fatal(http.ListenAndServe("127.0.0.1:"+os.Getenv("PORT"), relay))
}
