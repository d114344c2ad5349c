package main

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/grpc-ecosystem/grpc-gateway/v2/protoc-gen-openapiv3/options"
)

// document returns the top-level options of the OpenAPI document: its title, and the ways to
// authenticate.
func document() *options.Document {
	schemes := map[string]*options.SecurityScheme{
		"certificate": {
			Type:        options.SecurityScheme_TYPE_MUTUAL_TLS,
			Description: "A client certificate, if the nodes use TLS.",
		},
		"token": {
			Type:        options.SecurityScheme_TYPE_HTTP,
			Scheme:      "bearer",
			Description: "A token that the access policy accepts.",
		},
	}
	requirement := func(schemes ...string) *options.SecurityRequirement {
		r := &options.SecurityRequirement{Schemes: map[string]*options.SecurityRequirement_Scopes{}}
		for _, name := range schemes {
			r.Schemes[name] = &options.SecurityRequirement_Scopes{}
		}
		return r
	}
	return &options.Document{
		Info: &options.Info{
			Title:       "leasenode",
			Version:     "1",
			Description: "Leases with fencing tokens: exactly one owner for each key. Any node serves any request.",
			License: &options.License{
				Name:   "Apache-2.0",
				Source: &options.License_Identifier{Identifier: "Apache-2.0"},
			},
		},
		Components: &options.Components{SecuritySchemes: schemes},
		// These are alternatives. The empty one means that a cluster may need no authentication.
		Security: []*options.SecurityRequirement{requirement(), requirement("certificate"), requirement("token")},
	}
}

// finishDocument adapts the output of protoc-gen-openapiv3 to what the server sends.
func finishDocument(document string) (string, error) {
	var d map[string]any
	if err := json.Unmarshal([]byte(strings.ReplaceAll(document, schemaPrefix, "")), &d); err != nil {
		return "", err
	}
	if err := useEvents(d); err != nil {
		return "", err
	}
	// Over HTTP, the server sends the applied index in a header, and omits it from the body.
	delete(objectAt(d, "components", "schemas", "Leader", "properties"), "applied_index")
	addPing(d)
	text, err := json.MarshalIndent(d, "", "  ")
	return string(text) + "\n", err
}

// addPing adds the only request that has no RPC to the document d.
func addPing(d map[string]any) {
	type object = map[string]any
	empty := object{"application/json": object{"schema": object{"type": "object"}}}
	objectAt(d, "paths")["/v1/ping"] = object{"post": object{
		"operationId": "ping",
		"summary":     "Authenticates the connection, and keeps it open. It needs no particular permission.",
		"requestBody": object{"content": empty},
		"responses": object{
			"200":     object{"description": "An empty object.", "content": empty},
			"default": objectAt(d, "paths", "/v1/status", "get", "responses", "default"),
		},
		"tags": objectAt(d, "paths", "/v1/status", "get")["tags"],
	}}
}

// useEvents corrects the description of streaming responses in the document d. The generator describes them as
// JSON with the title "Stream result of MESSAGE", but the server sends server-sent events.
func useEvents(d map[string]any) error {
	for path, item := range objectAt(d, "paths") {
		for _, operation := range objectAt(item) {
			response := objectAt(operation, "responses", "200")
			schema := objectAt(response, "content", "application/json", "schema")
			title, _ := schema["title"].(string)
			message, streams := strings.CutPrefix(title, "Stream result of ")
			if !streams {
				continue
			}
			if path != "/v1/watch" {
				return fmt.Errorf("unexpected streaming endpoint %s", path)
			}

			response["description"] = "Server-sent events, each with a " + message + " as its data. " +
				`A "failure" event carries an ErrorResponse and ends the stream.`
			response["content"] = map[string]any{
				"text/event-stream": map[string]any{
					"schema": map[string]any{"$ref": "#/components/schemas/" + message},
				},
			}
		}
	}
	return nil
}

// objectAt follows keys through nested JSON objects. It panics if one of them is missing.
func objectAt(value any, keys ...string) map[string]any {
	object := value.(map[string]any)
	for _, key := range keys {
		object = object[key].(map[string]any)
	}
	return object
}
