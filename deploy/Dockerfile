# From the repository's root: docker build --build-arg NUTHATCH_BUILD=$(git rev-parse --short=8 HEAD) -f deploy/Dockerfile -t nuthatch .
# Add `--target dropin` for the variant that replaces Redis's or Valkey's image.
ARG BASE=debian:trixie-slim
ARG RUST=rust:1-bookworm

FROM ${RUST} AS binary
WORKDIR /source
COPY . .
ARG NUTHATCH_BUILD
# Set if the context holds the binary. A stage of its own would not do: without BuildKit, Docker builds unused stages too.
ARG PREBUILT
RUN [ -n "$PREBUILT" ] || { CARGO_PROFILE_RELEASE_STRIP=true cargo build --release --locked \
    && cp target/release/nuthatch .; }

FROM ${BASE} AS common
# The CA certificates are for backups to S3, and the client is for health checks.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates valkey-tools \
    && rm -rf /var/lib/apt/lists/*
# valkey-tools has added the user valkey. It and redis get the ID that owns the volumes of Redis's and Valkey's images.
RUN useradd --uid 10001 --user-group --home-dir /data --shell /usr/sbin/nologin nuthatch \
    && groupmod --non-unique --gid 999 valkey \
    && usermod --non-unique --uid 999 --home /data valkey \
    && groupadd --non-unique --gid 999 redis \
    && useradd --system --non-unique --uid 999 --gid 999 --home-dir /data --shell /usr/sbin/nologin redis \
    && for name in valkey-server redis-sentinel valkey-sentinel; do ln -s redis-server /usr/local/bin/$name; done \
    && ln -s /usr/bin/valkey-cli /usr/local/bin/redis-cli \
    && ln -s /usr/bin/valkey-cli /usr/bin/redis-cli \
    && for tool in benchmark check-aof check-rdb; do \
        ln -s /usr/bin/valkey-$tool /usr/local/bin/valkey-$tool && ln -s /usr/bin/valkey-$tool /usr/local/bin/redis-$tool; \
    done
COPY --from=binary /source/nuthatch /source/deploy/image/* /usr/local/bin/
# The scripts have the modes of the checkout. The binary fails here if it needs a newer glibc than the base has.
RUN find /usr/local/bin -type f -not -perm 755 -exec chmod 755 {} + \
    && nuthatch-entrypoint --version
WORKDIR /data

# Starts as root, and is open to the network without a command. Users of the standard image rely on the opposite.
FROM common AS dropin
# Any `user:` can write a new volume, and replace another user's snapshot.
# Unlike dash, bash execs the command of `sh -c`, so that SIGTERM reaches the server.
RUN install -d -o redis -g redis -m 777 /data \
    && ln -sf bash /bin/sh
# For a pod whose `command` replaces the entry point.
ENV NUTHATCH_DEFAULT_PROTECTED_MODE=no
VOLUME /data
EXPOSE 6379
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]

FROM common AS standard
RUN install -d -o nuthatch -g nuthatch /data
USER 10001:10001
VOLUME /data
EXPOSE 6379 16379
ENTRYPOINT ["nuthatch-entrypoint"]
CMD ["server"]
