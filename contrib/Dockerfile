# An image with etcd, etcdctl and etcdutl, built from this source tree:
#
#   docker build -f contrib/Dockerfile -t retcd/etcd .
#   docker run --rm -p 2379:2379 -v retcd:/var/lib/etcd retcd/etcd \
#     etcd --listen-client-urls http://0.0.0.0:2379 --advertise-client-urls http://127.0.0.1:2379
#
# tools/image builds the same image without Docker. The binaries, paths, ports and user (root) are the same as in
# etcd's image, so this one is a drop-in replacement. Pass `--user 65532:65532` to run without root. The data
# directory defaults to /var/lib/etcd.
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --profile dist --locked -p etcd -p etcdctl -p etcdutl \
 && contrib/image-files target/dist /image

FROM scratch
COPY --from=build /image/root/ /
COPY --from=build --chown=65532:65532 /image/data/ /var/lib/
ENV PATH=/usr/local/bin:/bin RETCD_IMAGE_DATA_DIR=/var/lib/etcd
WORKDIR /var/lib/etcd
VOLUME /var/lib/etcd
EXPOSE 2379 2380
CMD ["/usr/local/bin/etcd"]
