# Builds the container image from source, for this machine's architecture:
#
#   docker build -t localhost/pstorage:0.5.0 .
#
# The image has the same files as that of `cargo xtask image`.

ARG BUILDER=docker.io/library/rust:1.100-bookworm

FROM ${BUILDER} AS build
WORKDIR /source
COPY . .
# Options of `cargo xtask image-files`, such as --program FILE.
ARG OPTIONS=""
RUN cargo xtask image-files ${OPTIONS} /image

FROM scratch
COPY --from=build /image /
ENV PATH=/usr/bin:/sbin:/bin
ENTRYPOINT ["/usr/bin/pstorage"]
