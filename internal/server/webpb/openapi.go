package webpb

import _ "embed"

//go:embed web.openapi.json
var openAPI string

// OpenAPI returns the generated OpenAPI document of [WebServiceServer].
func OpenAPI() string { return openAPI }
