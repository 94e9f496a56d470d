# From the repository's root: docker build -f deploy/docker/Dockerfile -t kvd .

FROM rust:1.95.0-bookworm AS build
WORKDIR /src
COPY . .
RUN packaging/build --no-deb --out /dist \
    && mkdir /stage \
    && tar -xzf /dist/kvd-*.tar.gz --strip-components 1 -C /stage \
    && rm -r /stage/share/man

# Plugins are loaded with dlopen, so the image needs glibc.
FROM debian:bookworm-slim
# The CAs that verify an S3 server.
COPY --from=build /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
RUN useradd --uid 10001 --user-group --no-create-home --home-dir /data kvd \
    && install -d -o kvd -g kvd -m 700 /data
COPY --from=build /stage /usr/local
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
