version: v2
modules:
  - path: .
    includes:
      - api/leasepb
      - internal/rpc/peerpb
      - internal/server/webpb
  # Unmodified files from github.com/googleapis/googleapis, so that buf works offline.
  - path: tools/googleapis
breaking:
  use: [FILE]
