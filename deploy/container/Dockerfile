# A distroless, non-root image. See docs/getting-started/containers.md.
FROM rust:1.95-slim-bookworm AS build
WORKDIR /velodrome
COPY . .
# glommio's build script calls git, although a released version has nothing to fetch.
RUN ln -s /bin/true /usr/local/bin/git
RUN --mount=type=cache,target=/usr/local/cargo/registry \
    --mount=type=cache,target=/velodrome/target \
    cargo build --profile dist --locked \
    && strip --strip-debug -o /usr/local/bin/velodrome target/dist/velodrome \
    && mkdir /data

FROM gcr.io/distroless/cc-debian12:nonroot
COPY --from=build /usr/local/bin/velodrome /usr/local/bin/velodrome
COPY --from=build --chown=nonroot:nonroot /data /data
ENV VELODROME_BIND=* VELODROME_DATA_DIR=/data
VOLUME /data
# Redis, memcached, HTTP, Redis Cluster clients, node-to-node traffic, gossip.
EXPOSE 6379 11211 8080 16379 7946/tcp 7946/udp
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["velodrome", "ready"]
ENTRYPOINT ["velodrome"]
