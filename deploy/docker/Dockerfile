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
RUN useradd --uid 10001 --user-group --no-create-home --home-dir /data kvd \
    && install -d -o kvd -g kvd -m 700 /data
COPY --from=build /stage /usr/local
USER 10001:10001
VOLUME /data
# Clients, HTTP and Raft.
EXPOSE 6379 8379 19000
ENTRYPOINT ["kvd"]
CMD ["--addr=0.0.0.0:6379", "/data"]
