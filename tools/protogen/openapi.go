package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/grpc-ecosystem/grpc-gateway/v2/protoc-gen-openapiv3/options"
	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"
)

// The document says more than the plugin can know of a .proto file: how clients show who they are,
// what failures look like, and that streams are server-sent events. It is added to what the plugin
// reads, or to what it writes, so that programs do not link the plugin's options.

const (
	// failureMessage is the body of each answer that is a failure.
	failureMessage = "leasenode.web.v1.ErrorResponse"
	// schemaPrefix precedes the names of messages. They are unique without it.
	schemaPrefix = "leasenode.web.v1."
)

// describe writes an OpenAPI document next to each file with calls by HTTP.
func describe(dir string, files []string, all []*descriptorpb.FileDescriptorProto) error {
	const plugin = "protoc-gen-openapiv3"
	request := &pluginpb.CodeGeneratorRequest{FileToGenerate: files, Parameter: proto.String("disable_default_errors=true")}
	for _, file := range all {
		request.ProtoFile = append(request.ProtoFile, annotated(file))
	}
	generated, err := generate(plugin, request)
	if err != nil {
		return fmt.Errorf("%s: %w", plugin, err)
	}
	for _, file := range generated {
		document, err := withEvents(strings.ReplaceAll(file.GetContent(), schemaPrefix, ""))
		if err != nil {
			return fmt.Errorf("%s: %w", file.GetName(), err)
		}
		if err := os.WriteFile(filepath.Join(dir, file.GetName()), document, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// annotated returns file with the options of the plugin, if it has calls by HTTP.
func annotated(file *descriptorpb.FileDescriptorProto) *descriptorpb.FileDescriptorProto {
	file = proto.CloneOf(file)
	for _, service := range file.GetService() {
		for _, method := range service.GetMethod() {
			if !proto.HasExtension(method.GetOptions(), annotations.E_Http) {
				continue
			}
			proto.SetExtension(method.GetOptions(), options.E_Openapiv3Operation, &options.Operation{
				OperationId: strings.ToLower(method.GetName()[:1]) + method.GetName()[1:],
				Responses:   map[string]*options.Response{"default": {Description: "It was not done, or that is not known: see the reason.", Messages: []string{failureMessage}}},
			})
			proto.SetExtension(file.GetOptions(), options.E_Openapiv3Document, document())
		}
	}
	return file
}

func document() *options.Document {
	schemes := map[string]*options.SecurityScheme{
		"certificate": {Type: options.SecurityScheme_TYPE_MUTUAL_TLS, Description: "A certificate of a client, if the nodes have certificates."},
		"token":       {Type: options.SecurityScheme_TYPE_HTTP, Scheme: "bearer", Description: "A token that the policy of the nodes knows."},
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
			Title: "leasenode", Version: "1",
			Description: "Leases with fencing tokens: exactly one owner for each key. Each node answers each request.",
			License:     &options.License{Name: "Apache-2.0", Source: &options.License_Identifier{Identifier: "Apache-2.0"}},
		},
		Components: &options.Components{SecuritySchemes: schemes},
		Security:   []*options.SecurityRequirement{requirement(), requirement("certificate"), requirement("token")},
	}
}

// withEvents returns document with server-sent events in place of the streams of JSON that the
// plugin describes.
func withEvents(document string) ([]byte, error) {
	var d map[string]any
	if err := json.Unmarshal([]byte(document), &d); err != nil {
		return nil, err
	}
	for path, item := range d["paths"].(map[string]any) {
		for _, operation := range item.(map[string]any) {
			result := operation.(map[string]any)["responses"].(map[string]any)["200"].(map[string]any)
			content := result["content"].(map[string]any)
			schema := content["application/json"].(map[string]any)["schema"].(map[string]any)
			title, _ := schema["title"].(string)
			message, streams := strings.CutPrefix(title, "Stream result of ")
			if !streams {
				continue
			}
			if path != "/v1/watch" {
				return nil, fmt.Errorf("%s is a stream, of which nothing is known here", path)
			}
			result["description"] = "Server-sent events, each with a " + message + " as its data. One of the type \"failure\" has an ErrorResponse, and is the last."
			result["content"] = map[string]any{"text/event-stream": map[string]any{"schema": map[string]any{"$ref": "#/components/schemas/" + message}}}
		}
	}
	text, err := json.MarshalIndent(d, "", "  ")
	return append(text, '\n'), err
}
