// Command cacerts writes Mozilla's root certificates to standard output in PEM format, for the
// container image. go.mod pins the version of the list.
package main

import (
	"encoding/pem"
	"fmt"
	"os"

	"golang.org/x/crypto/x509roots/fallback/bundle"
)

func main() {
	for root := range bundle.Roots() {
		if root.Constraint != nil {
			continue // PEM cannot express a distrust date
		}
		if err := pem.Encode(os.Stdout, &pem.Block{Type: "CERTIFICATE", Bytes: root.Certificate}); err != nil {
			fmt.Fprintln(os.Stderr, "cacerts: write the certificates:", err)
			os.Exit(1)
		}
	}
}
