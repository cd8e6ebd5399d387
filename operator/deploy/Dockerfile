# An image of the operator, built from this source tree:
#
#   docker build -f operator/deploy/Dockerfile -t retcd/operator .
#   docker run --rm retcd/operator crds
#
# To build it without Docker, use tools/image --operator.
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --profile dist --locked --manifest-path operator/Cargo.toml --target-dir target \
 && contrib/image-files target/dist /image retcd-operator

FROM scratch
COPY --from=build /image/root/ /
USER 65532:65532
EXPOSE 8080
ENTRYPOINT ["/usr/local/bin/retcd-operator"]
CMD ["run"]
