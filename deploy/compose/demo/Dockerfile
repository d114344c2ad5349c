# The demo service and its proxy. The stages mirror deploy/image/Dockerfile.
FROM scratch AS base
USER 65532:65532
ENTRYPOINT ["/leasenode"]

FROM base AS prebuilt
COPY root /
# A new volume inherits the owner of this empty directory.
COPY --chown=65532:65532 data /store

FROM --platform=$BUILDPLATFORM golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETARCH
RUN CGO_ENABLED=0 GOARCH=$TARGETARCH go build -trimpath -o / ./deploy/compose/demo ./cmd/leasenode
RUN mkdir /store

FROM base
COPY --from=build /demo /leasenode /
# The proxy needs the CA certificates to reach S3.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build --chown=65532:65532 /store /store
