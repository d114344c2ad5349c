// Package browsertest tests the web UI in Chromium. It is a separate module so that the binary does
// not depend on the browser driver. Run it with:
//
//	make test-modules MODULES=node/internal/webui/browsertest
package browsertest
