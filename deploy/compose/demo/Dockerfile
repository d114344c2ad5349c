# The demo service and its proxy. The stages mirror deploy/image/Dockerfile.
FROM scratch AS base
USER 65532:65532
ENTRYPOINT ["/leasenode"]

FROM base AS prebuilt
COPY demo leasenode /

FROM --platform=$BUILDPLATFORM golang:1.26 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG TARGETARCH
RUN CGO_ENABLED=0 GOARCH=$TARGETARCH go build -trimpath -o / ./deploy/compose/demo ./cmd/leasenode

FROM base
COPY --from=build /demo /leasenode /
