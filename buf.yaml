version: v2
modules:
  - path: .
    includes:
      - api/leasepb
      - internal/rpc/peerpb
      - internal/rpc/streampb
breaking:
  use: [FILE]
