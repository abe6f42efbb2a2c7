# GridKV and its libraries, nothing else: no shell, no package manager. docs/CONTAINERS.md explains it.
#
#   docker build -t gridkv .
#   docker run -p 127.0.0.1:7379:7379 -e GRIDKV_REQUIREPASS -v gridkv:/data gridkv

# Any image with Rust, gcc, g++, make, git and bash.
ARG BUILDER=docker.io/library/rust:1-bookworm

# `--build-context build=DIR` replaces this stage by a folder: `scripts/image-root PROGRAM DIR/image` makes one.
FROM ${BUILDER} AS build
WORKDIR /src
COPY . .
# The build sees no .git. For `--version` to name the commit: --build-arg GRIDKV_COMMIT=$(git rev-parse HEAD)
ARG GRIDKV_COMMIT
RUN scripts/cargo build --locked --release --package gridkv-node \
    && scripts/image-root target/release/gridkv-node /image

FROM scratch
COPY --from=build /image/ /
LABEL org.opencontainers.image.title="GridKV" \
    org.opencontainers.image.licenses="MIT OR Apache-2.0"
# Others can reach these ports, so the node does not start without a password, or `insecure`.
ENV PATH=/usr/local/bin \
    GRIDKV_LISTEN=0.0.0.0:7379 \
    GRIDKV_HTTP=0.0.0.0:9379
EXPOSE 7379 9379
USER 65532:65532
# The node makes its private folder gridkv-data here. GRIDKV_DIR is not set, because it would beat a configuration file.
VOLUME /data
WORKDIR /data
# A node of a cluster may wait a minute for the others.
HEALTHCHECK --interval=5s --timeout=5s --start-period=90s CMD ["gridkv-node", "health"]
ENTRYPOINT ["gridkv-node"]
