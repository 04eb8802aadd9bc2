# Compiles MatrixAI and builds the same image as deploy/image.sh. The context is the repository's root:
#
#   docker build --file deploy/Dockerfile --tag localhost/matrixai:latest .
ARG BUILD_IMAGE=docker.io/library/rust:1.100-bookworm

FROM ${BUILD_IMAGE} AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked && deploy/rootfs.sh target/release/matrixai /image && mkdir -p /owned/data

FROM scratch
COPY --from=build /image /
# A new volume inherits the owner of the directory on which it is mounted.
COPY --from=build --chown=65532:65532 /owned /
LABEL org.opencontainers.image.title=MatrixAI org.opencontainers.image.licenses=Apache-2.0
ENV PATH=/usr/bin HOME=/data
USER 65532:65532
WORKDIR /data
ENTRYPOINT ["/usr/bin/matrixai"]
CMD ["--help"]
