// Command gateway is a buf plugin that generates the HTTP gateway and its OpenAPI document from
// lease.proto. It adds the [routes], authentication and error responses as options, and then runs
// the plugins of grpc-gateway. Setting the options here keeps lease.proto free of imports, and
// their packages out of clients.
package main

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/grpc-ecosystem/grpc-gateway/v2/protoc-gen-openapiv3/options"
	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/pluginpb"
)

const (
	source = "api/leasepb/lease.proto"
	// output is the path of the generated files, without an extension.
	output = "internal/server/web/lease"
	// schemaPrefix is removed from message names, which are unique without it.
	schemaPrefix = "leasenode.v1."
	// errorMessage is the body of every error response.
	errorMessage = schemaPrefix + "ErrorResponse"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "gateway:", err)
		os.Exit(1)
	}
}

// run follows the protocol of a protoc plugin: it reads a request from standard input, and writes the generated
// files to standard output.
func run() error {
	in, err := io.ReadAll(os.Stdin)
	if err != nil {
		return err
	}

	request := &pluginpb.CodeGeneratorRequest{}
	if err := proto.Unmarshal(in, request); err != nil {
		return err
	}

	request.FileToGenerate = []string{source}
	for _, file := range request.GetProtoFile() {
		if file.GetName() == source {
			annotate(file)
		}
	}

	// The gateway goes into package web, not next to the messages. "standalone" makes it import them, and its
	// package clause is replaced below.
	request.Parameter = new("standalone=true,omit_package_doc=true")
	code, err := generate("protoc-gen-grpc-gateway", request)
	if err != nil {
		return err
	}

	request.Parameter = new("disable_default_errors=true")
	document, err := generate("protoc-gen-openapiv3", request)
	if err != nil {
		return err
	}

	document, err = finishDocument(document)
	if err != nil {
		return fmt.Errorf("OpenAPI document: %w", err)
	}

	out, err := proto.Marshal(&pluginpb.CodeGeneratorResponse{
		SupportedFeatures: new(uint64(pluginpb.CodeGeneratorResponse_FEATURE_PROTO3_OPTIONAL)),
		File: []*pluginpb.CodeGeneratorResponse_File{
			{Name: new(output + ".pb.gw.go"), Content: new(strings.Replace(code, "package leasepb", "package web", 1))},
			{Name: new(output + ".openapi.json"), Content: &document},
		},
	})
	if err != nil {
		return err
	}
	_, err = os.Stdout.Write(out)
	return err
}

// generate runs a plugin, and returns the content of its only file.
func generate(plugin string, request *pluginpb.CodeGeneratorRequest) (string, error) {
	in, err := proto.Marshal(request)
	if err != nil {
		return "", err
	}

	cmd := exec.Command("go", "tool", plugin)
	cmd.Stdin = bytes.NewReader(in)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w", plugin, err)
	}

	response := &pluginpb.CodeGeneratorResponse{}
	if err := proto.Unmarshal(out, response); err != nil {
		return "", fmt.Errorf("%s: %w", plugin, err)
	}

	if n := len(response.GetFile()); n != 1 {
		return "", fmt.Errorf("%s generated %d files: %s", plugin, n, response.GetError())
	}
	return response.GetFile()[0].GetContent(), nil
}

// annotate adds the HTTP and OpenAPI options to file.
func annotate(file *descriptorpb.FileDescriptorProto) {
	for _, service := range file.GetService() {
		for _, method := range service.GetMethod() {
			r, ok := routes()[method.GetName()]
			if !ok {
				continue
			}
			annotateMethod(method, r)
			markRequired(file, method.GetInputType(), r.required)
		}
	}
	proto.SetExtension(file.GetOptions(), options.E_Openapiv3Document, document())
}

// annotateMethod adds the HTTP route, the operation ID and the error response to method.
func annotateMethod(method *descriptorpb.MethodDescriptorProto, r route) {
	if method.Options == nil {
		method.Options = &descriptorpb.MethodOptions{}
	}

	rule := &annotations.HttpRule{Pattern: &annotations.HttpRule_Get{Get: r.get}}
	if r.post != "" {
		rule = &annotations.HttpRule{Pattern: &annotations.HttpRule_Post{Post: r.post}, Body: "*"}
	}
	proto.SetExtension(method.GetOptions(), annotations.E_Http, rule)

	failure := &options.Response{
		Description: "The request failed, or its outcome is unknown: see the reason.",
		Messages:    []string{errorMessage},
	}

	proto.SetExtension(method.GetOptions(), options.E_Openapiv3Operation, &options.Operation{
		OperationId: strings.ToLower(method.GetName()[:1]) + method.GetName()[1:],
		Responses:   map[string]*options.Response{"default": failure},
	})
}

// markRequired marks the named fields of a message as required.
func markRequired(file *descriptorpb.FileDescriptorProto, typeName string, names []string) {
	for _, message := range file.GetMessageType() {
		if "."+schemaPrefix+message.GetName() != typeName {
			continue
		}
		for _, field := range message.GetField() {
			if !slices.Contains(names, field.GetName()) {
				continue
			}
			if field.Options == nil {
				field.Options = &descriptorpb.FieldOptions{}
			}
			required := []annotations.FieldBehavior{annotations.FieldBehavior_REQUIRED}
			proto.SetExtension(field.GetOptions(), annotations.E_FieldBehavior, required)
		}
	}
}
