# Stand-ins for the official images of Rust and Redis. stand-ins.sh builds them.
ARG DEBIAN

FROM $DEBIAN AS rust
RUN apt-get update \
    && apt-get install --yes --no-install-recommends binutils ca-certificates
COPY toolchain /usr/local/bin/cargo
COPY toolchain /usr/local/bin/rustc

# Debian's Redis, with the user, the volume and the command of the official image.
FROM $DEBIAN AS redis
RUN groupadd --system --gid 999 redis \
    && useradd --system --uid 999 --gid 999 redis \
    && install -d -o redis -g redis /data
RUN apt-get update \
    && apt-get install --yes --no-install-recommends redis-server
COPY redis-entrypoint /usr/local/bin/
VOLUME /data
WORKDIR /data
ENTRYPOINT ["redis-entrypoint"]
CMD ["redis-server"]
