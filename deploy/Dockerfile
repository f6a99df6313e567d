# docker build -f deploy/Dockerfile -t localhost/flotilla:0.6.0 .
FROM docker.io/library/rust:1.100-bookworm AS build
WORKDIR /source
COPY . .
RUN cargo build --release --locked -p flotilla \
    && cp target/release/flotilla LICENSE / \
    && deploy/notices >/NOTICES

# `cargo xtask package` builds this stage too, from its own three files.
FROM docker.io/library/debian:bookworm-slim
# The users `redis` and `valkey` are those of their images. Of Debian's Redis, only the clients stay.
RUN groupadd --gid 999 redis \
    && useradd --system --uid 999 --gid 999 --home-dir /data redis \
    && groupadd --non-unique --gid 999 valkey \
    && useradd --system --non-unique --uid 999 --gid 999 --home-dir /data valkey \
    && apt-get update -qq \
    && DEBIAN_FRONTEND=noninteractive apt-get install -qq --no-install-recommends ca-certificates redis-tools >/dev/null \
    && rm -r /usr/bin/redis-check-* /var/lib/apt/lists/* \
    && apt-get clean \
    && ln -s flotilla /usr/local/bin/redis-server \
    && ln -s flotilla /usr/local/bin/valkey-server \
    && ln -s ../local/bin/flotilla /usr/bin/flotilla \
    && install -d -o 65532 -g 65532 -m 1777 /data
COPY deploy/image/ /usr/local/bin/
COPY --from=build /flotilla /usr/local/libexec/
COPY --from=build /LICENSE /NOTICES /usr/share/doc/flotilla/
WORKDIR /data
VOLUME /data
EXPOSE 6379 7000
ENV FLOTILLA_DATA=/data/node
# /usr/local/bin/flotilla gives up root before the program starts.
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]
