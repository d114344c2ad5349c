version: v2
modules:
  - path: .
    includes:
      - api/leasepb
      - internal/rpc/peerpb
breaking:
  use: [FILE]
