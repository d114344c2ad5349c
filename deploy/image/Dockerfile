# The leasenode image: a static binary, CA certificates, licenses and an empty data directory.
#
#   docker build --file deploy/image/Dockerfile --tag leasenode .   compiles in a container
#   make image                                                      uses the local Go toolchain
#
# Both share the base stage. See deploy/image/README.md.
FROM scratch AS base
ARG VERSION=unknown
ARG REVISION=unknown
LABEL org.opencontainers.image.title="leasenode" \
      org.opencontainers.image.description="Exactly one owner per key, provably" \
      org.opencontainers.image.url="https://github.com/leasenode/leasenode" \
      org.opencontainers.image.source="https://github.com/leasenode/leasenode" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="$VERSION" \
      org.opencontainers.image.revision="$REVISION"
# Listen on all interfaces, because container addresses change. CLI commands use the local node.
ENV LEASENODE_DATA_DIR=/var/lib/leasenode \
    LEASENODE_PEER_LISTEN=:7101 \
    LEASENODE_API_LISTEN=:7201 \
    LEASENODE_ENDPOINTS=127.0.0.1:7201
EXPOSE 7101 7201
USER 65532:65532
ENTRYPOINT ["/leasenode"]
CMD ["serve"]
# Checks liveness, not readiness, because some orchestrators restart unhealthy containers.
HEALTHCHECK --interval=10s --timeout=6s CMD ["/leasenode", "health", "--timeout=5s"]

# Used by "make image", which passes prebuilt files as the build context.
FROM base AS prebuilt
COPY root /
COPY --chown=65532:65532 data /var/lib/leasenode

# Run the compiler natively and cross-compile for the target platform.
FROM --platform=$BUILDPLATFORM golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETARCH
RUN make image-files ARCH=$TARGETARCH && mv bin/image/$TARGETARCH /image

FROM base
COPY --from=build /image/root /
COPY --from=build --chown=65532:65532 /image/data /var/lib/leasenode
