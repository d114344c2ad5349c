// Command openapi is a buf plugin that generates the OpenAPI document of the HTTP API. It wraps
// protoc-gen-openapiv3 and adds authentication, error responses and server-sent events. Setting
// the options here instead of in web.proto keeps their package out of the server binary.
package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"

	"github.com/grpc-ecosystem/grpc-gateway/v2/protoc-gen-openapiv3/options"
	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"
)

const (
	// schemaPrefix is removed from message names, which are unique without it.
	schemaPrefix = "leasenode.web.v1."
	// errorMessage is the body of every error response.
	errorMessage = schemaPrefix + "ErrorResponse"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "openapi:", err)
		os.Exit(1)
	}
}

func run() error {
	in, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}
	request := &pluginpb.CodeGeneratorRequest{}
	if err := proto.Unmarshal(in, request); err != nil {
		return err
	}
	for _, file := range request.GetProtoFile() {
		annotate(file)
	}
	response, err := generate(request)
	if err != nil {
		return fmt.Errorf("protoc-gen-openapiv3: %w", err)
	}
	for _, file := range response.GetFile() {
		document, err := withEvents(strings.ReplaceAll(file.GetContent(), schemaPrefix, ""))
		if err != nil {
			return fmt.Errorf("%s: %w", file.GetName(), err)
		}
		file.Content = new(string(document))
	}
	out, err := proto.Marshal(response)
	if err != nil {
		return err
	}
	_, err = os.Stdout.Write(out)
	return err
}

func generate(request *pluginpb.CodeGeneratorRequest) (*pluginpb.CodeGeneratorResponse, error) {
	in, err := proto.Marshal(request)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command("go", "tool", "protoc-gen-openapiv3")
	cmd.Stdin, cmd.Stderr = bytes.NewReader(in), os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, err
	}
	response := &pluginpb.CodeGeneratorResponse{}
	return response, proto.Unmarshal(out, response)
}

// annotate adds the OpenAPI options to a file that has HTTP methods.
func annotate(file *descriptorpb.FileDescriptorProto) {
	for _, service := range file.GetService() {
		for _, method := range service.GetMethod() {
			if !proto.HasExtension(method.GetOptions(), annotations.E_Http) {
				continue
			}
			proto.SetExtension(method.GetOptions(), options.E_Openapiv3Operation, &options.Operation{
				OperationId: strings.ToLower(method.GetName()[:1]) + method.GetName()[1:],
				Responses:   map[string]*options.Response{"default": {Description: "The request failed, or its outcome is unknown: see the reason.", Messages: []string{errorMessage}}},
			})
			proto.SetExtension(file.GetOptions(), options.E_Openapiv3Document, document())
		}
	}
}

func document() *options.Document {
	schemes := map[string]*options.SecurityScheme{
		"certificate": {Type: options.SecurityScheme_TYPE_MUTUAL_TLS, Description: "A client certificate, if the nodes use TLS."},
		"token":       {Type: options.SecurityScheme_TYPE_HTTP, Scheme: "bearer", Description: "A token that the access policy accepts."},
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
			Description: "Leases with fencing tokens: exactly one owner for each key. Any node serves any request.",
			License:     &options.License{Name: "Apache-2.0", Source: &options.License_Identifier{Identifier: "Apache-2.0"}},
		},
		Components: &options.Components{SecuritySchemes: schemes},
		Security:   []*options.SecurityRequirement{requirement(), requirement("certificate"), requirement("token")},
	}
}

// withEvents replaces the JSON streams in document with server-sent events.
func withEvents(document string) ([]byte, error) {
	var d map[string]any
	if err := json.Unmarshal([]byte(document), &d); err != nil {
		return nil, err
	}
	for path, item := range d["paths"].(map[string]any) {
		for _, operation := range item.(map[string]any) {
			response := operation.(map[string]any)["responses"].(map[string]any)["200"].(map[string]any)
			content := response["content"].(map[string]any)
			schema := content["application/json"].(map[string]any)["schema"].(map[string]any)
			title, _ := schema["title"].(string)
			message, streams := strings.CutPrefix(title, "Stream result of ")
			if !streams {
				continue
			}
			if path != "/v1/watch" {
				return nil, fmt.Errorf("unexpected streaming endpoint %s", path)
			}
			response["description"] = "Server-sent events, each with a " + message + " as its data. A \"failure\" event carries an ErrorResponse and ends the stream."
			response["content"] = map[string]any{"text/event-stream": map[string]any{"schema": map[string]any{"$ref": "#/components/schemas/" + message}}}
		}
	}
	text, err := json.MarshalIndent(d, "", "  ")
	return append(text, '\n'), err
}
