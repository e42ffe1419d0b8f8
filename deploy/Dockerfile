# From the repository's root: docker build --build-arg NUTHATCH_BUILD=$(git rev-parse --short=8 HEAD) -f deploy/Dockerfile -t nuthatch .
ARG BASE=debian:bookworm-slim
# The stage that provides the binary. deploy/release chooses `prebuilt`, with a context that holds it.
ARG BINARY=compiled

FROM rust:1-bookworm AS compiled
WORKDIR /source
COPY . .
ARG NUTHATCH_BUILD
RUN CARGO_PROFILE_RELEASE_STRIP=true cargo build --release --locked \
    && cp target/release/nuthatch .

FROM scratch AS prebuilt
COPY . /source

FROM ${BINARY} AS binary

FROM ${BASE}
# The CA certificates are for backups to S3.
RUN apt-get update \
    && apt-get install -y --no-install-recommends ca-certificates \
    && rm -rf /var/lib/apt/lists/* \
    && useradd --uid 10001 --user-group --home-dir /data --shell /usr/sbin/nologin nuthatch \
    && install -d -o nuthatch -g nuthatch /data
COPY --from=binary /source/nuthatch /usr/local/bin/nuthatch
USER 10001:10001
# Fails if the binary needs a newer glibc than the base has.
RUN ["nuthatch", "--version"]
WORKDIR /data
VOLUME /data
EXPOSE 6379 16379
ENTRYPOINT ["nuthatch"]
CMD ["server"]
