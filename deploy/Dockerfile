# The Shardwell image. `make image` builds the same image without Docker.
#   docker build -f deploy/Dockerfile -t shardwell:0.9.0 .
FROM --platform=$BUILDPLATFORM golang:1.27 AS build
WORKDIR /src
COPY go.mod go.sum ./
RUN go mod download
COPY . .
ARG VERSION=0.9.0
ARG TARGETARCH
# Keep these flags in sync with the Makefile.
RUN CGO_ENABLED=0 GOARCH=$TARGETARCH go build -trimpath -o /out/ \
	-ldflags "-s -w -X github.com/shardwell/shardwell/internal/node.Version=$VERSION -X main.Version=$VERSION" ./cmd/...
RUN deploy/collect-licenses >/LICENSES

# Provides CA certificates and a non-root user, without a shell.
FROM gcr.io/distroless/static-debian12:nonroot
ARG VERSION=0.9.0
LABEL org.opencontainers.image.title=shardwell \
	org.opencontainers.image.version=$VERSION \
	org.opencontainers.image.licenses=Apache-2.0
COPY --from=build /out/ /usr/bin/
COPY --from=build /LICENSES /usr/share/doc/shardwell/
# The DaemonSet overrides this with root.
USER 65532:65532
ENTRYPOINT ["/usr/bin/shardwell"]
