# From the repository's root:
#
#     docker build -f deploy/docker/Dockerfile -t kvd .
#     docker build -f deploy/docker/Dockerfile --target redis -t kvd:redis .

FROM rust:1.100.1-bookworm AS build
WORKDIR /src
COPY . .
# With `--build-arg PGO=yes`, kvd is built twice and optimised with a profile.
ARG PGO=no
RUN if [ "$PGO" = yes ]; then \
        apt-get update \
        && apt-get install --yes --no-install-recommends redis-tools \
        && rustup component add llvm-tools \
        && set -- --pgo; \
    fi \
    && packaging/build "$@" --no-deb --out /dist \
    && mkdir /stage \
    && tar -xzf /dist/kvd-*.tar.gz --strip-components 1 -C /stage \
    && rm -r /stage/share/man

# Plugins are loaded with dlopen, so the images need glibc.
FROM debian:bookworm-slim AS base
# The CAs that verify an S3 server.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --from=build /stage /usr/local

# Takes the place of the official images of Redis and Valkey.
FROM base AS redis
# Those images' user owns existing volumes. Any other `user:` can write to a new one, and to
# Valkey's folder for a socket.
RUN groupadd --gid 999 redis \
    && useradd --system --uid 999 --gid 999 --home-dir /data redis \
    && groupadd --gid 999 --non-unique valkey \
    && useradd --system --uid 999 --gid 999 --non-unique --home-dir /data valkey \
    && install -d -o redis -g redis -m 1777 /data /run/valkey
# Debian 12 has the client of Redis 7.0, under the BSD licence. The package's folders go, so that a
# conf file which names them fails as with the official images, and stores nothing outside a volume.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends redis-tools \
    && rm -r /var/lib/apt/lists/* /var/lib/redis /var/log/redis
COPY deploy/docker/docker-entrypoint.sh /usr/local/bin/
# The copy has the mode that the clone's umask has left.
RUN chmod 755 /usr/local/bin/docker-entrypoint.sh \
    && ln -s docker-entrypoint.sh /usr/local/bin/redis-server \
    && ln -s docker-entrypoint.sh /usr/local/bin/valkey-server \
    && ln -s /usr/bin/redis-cli /usr/local/bin/redis-cli \
    && ln -s /usr/bin/redis-cli /usr/local/bin/valkey-cli
VOLUME /data
WORKDIR /data
EXPOSE 6379
# Flags, variables and a configuration file override these.
ENV KVD_DEFAULT_PROTECTED_MODE=no KVD_DEFAULT_REDIS_FILES=yes KVD_DEFAULT_BACKUP_KEEP=1
ENTRYPOINT ["docker-entrypoint.sh"]
CMD ["redis-server"]

# The last stage is the default target.
FROM base AS kvd
RUN useradd --uid 10001 --user-group --no-create-home --home-dir /data kvd \
    && install -d -o kvd -g kvd -m 700 /data
# For command lines that were written for Redis's image.
RUN ln -s kvd /usr/local/bin/redis-server
USER 10001:10001
VOLUME /data
WORKDIR /data
# Clients, HTTP and Raft.
EXPOSE 6379 8379 19000
# Unlike a CMD, these survive arguments. Flags, variables and a configuration file override them.
ENV KVD_DEFAULT_ADDR=0.0.0.0:6379 KVD_DEFAULT_DIRECTORY=/data
ENTRYPOINT ["kvd"]
