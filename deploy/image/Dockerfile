# The image of leasenode: one static program, a file of CA certificates, and an empty folder for
# the data of the node.
#
#   docker build --file deploy/image/Dockerfile --tag leasenode .   compiles in a container
#   make image                                                      compiles here, and pulls nothing
#
# What both have in common comes first. deploy/image/README.md says how to run it.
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
# A container's address changes: the node listens on all, and a command in the container asks the
# node in it.
ENV LEASENODE_DATA_DIR=/var/lib/leasenode \
    LEASENODE_PEER_LISTEN=:7101 \
    LEASENODE_API_LISTEN=:7201 \
    LEASENODE_ENDPOINTS=127.0.0.1:7201
EXPOSE 7101 7201
USER 65532:65532
ENTRYPOINT ["/leasenode"]
CMD ["serve"]
# Whether the node is alive, not whether it is ready: some restart what is unhealthy.
HEALTHCHECK --interval=10s --timeout=6s CMD ["/leasenode", "health", "--timeout=5s"]

# The files that "make image" has made are the build's context.
FROM base AS prebuilt
COPY root /
COPY --chown=65532:65532 data /var/lib/leasenode

# The compiler runs as it is and compiles for the platform of the image.
FROM --platform=$BUILDPLATFORM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETARCH
RUN make image-files ARCH=$TARGETARCH && mv bin/image/$TARGETARCH /image

FROM base
COPY --from=build /image/root /
COPY --from=build --chown=65532:65532 /image/data /var/lib/leasenode
