# Debian's Redis with the conventions of Redis's own image: user 999, a volume at /data, and private files.
ARG BASE
FROM ${BASE}
RUN groupadd --system --gid 999 redis && useradd --system --uid 999 --gid 999 redis \
    && apt-get update && apt-get install -y --no-install-recommends redis-server \
    && install -d -o redis -g redis /data
USER redis
WORKDIR /data
VOLUME /data
ENTRYPOINT ["sh", "-c", "umask 077 && exec \"$@\"", "sh"]
