package webpb

import _ "embed"

//go:embed web.openapi.json
var openAPI string

// OpenAPI returns the OpenAPI document of [WebServiceServer], which "make generate" makes.
func OpenAPI() string { return openAPI }
