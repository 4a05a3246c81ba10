# Builds a minimal non-root image that contains the binary, its C library and CA certificates, but no shell.
#   docker build -f deploy/Dockerfile -t fanfare --build-arg FANFARE_COMMIT=$(git rev-parse --short HEAD) .
#   docker run --rm -v fanfare:/var/lib/fanfare fanfare init      # run once; prints the first API key
FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
ARG FANFARE_COMMIT
RUN cargo build --release --locked && deploy/rootfs.sh target/release/fanfare /rootfs

FROM scratch
COPY --from=build /rootfs/root/ /
COPY --from=build --chown=65532:65532 /rootfs/data/ /var/lib/fanfare/
USER 65532:65532
VOLUME /var/lib/fanfare
EXPOSE 7070
ENTRYPOINT ["/usr/bin/fanfare"]
CMD ["serve"]
