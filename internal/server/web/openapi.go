package web

import _ "embed"

// openAPI is the generated OpenAPI document.
//
//go:embed lease.openapi.json
var openAPI []byte
