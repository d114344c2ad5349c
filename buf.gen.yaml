# Run with "make generate". tools/go.mod pins the plugins.
version: v2
inputs:
  - directory: .
    paths: [api, internal]
plugins:
  - local: [go, -C, tools, tool, protoc-gen-go]
    out: .
    opt: paths=source_relative
  - local: [go, -C, tools, tool, protoc-gen-go-grpc]
    out: .
    opt: paths=source_relative
  - local: [go, -C, tools, run, ./gateway]
    out: .
    strategy: all
