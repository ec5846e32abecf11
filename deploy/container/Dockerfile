# A non-root image with only the binary, its libraries and their licences. See docs/getting-started/containers.md.
# The full Rust image has git, which reads the commit, and Python, which collects the licences.
FROM rust:1.100-bookworm AS build
WORKDIR /velodrome
COPY . .
# No cache mounts: the default builder of Docker 20.10 rejects them.
RUN cargo build --profile dist --locked \
    && strip --strip-debug -o /usr/local/bin/velodrome target/dist/velodrome \
    && deploy/licenses/collect >/licenses \
    && deploy/container/files /usr/local/bin/velodrome /licenses /files \
    && rm -r target

# deploy/release replaces this stage with the files of a static binary.
FROM scratch AS files
COPY --from=build /files/ /

FROM scratch
COPY --from=files /root/ /
COPY --from=files --chown=65532:65532 /empty /data
COPY --from=files --chown=65532:65532 /empty /home/nonroot
USER 65532:65532
WORKDIR /home/nonroot
ENV PATH=/usr/local/bin VELODROME_BIND=* VELODROME_DATA_DIR=/data
VOLUME /data
# Redis, memcached, HTTP, Redis Cluster clients, node-to-node traffic, gossip.
EXPOSE 6379 11211 8080 16379 7946/tcp 7946/udp
HEALTHCHECK --interval=5s --timeout=5s --start-period=60s CMD ["velodrome", "ready"]
ENTRYPOINT ["velodrome"]
