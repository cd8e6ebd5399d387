# Builds the files of a release with tools/release, and tests them. If they pass, they become an artifact of the run.
# It publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  release:
    runs-on: ubuntu-24.04
    # The scripts take packages from Debian, and create namespaces and containers.
    container:
      image: rust:1.100-bookworm
      # Without --init, no process reaps orphans, so a killed member would still seem to exist.
      options: --privileged --init
      # podman cannot keep its overlay file systems on the container's own.
      volumes:
        - /var/lib/containers
    timeout-minutes: 330
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      # The repository variable IMAGE_REGISTRY is the registry in the names of the images.
      - name: Build
        run: tools/release ${TAG:+--tag "$TAG"} ${REGISTRY:+--registry "$REGISTRY"}
        env:
          TAG: ${{ github.ref_type == 'tag' && github.ref_name || '' }}
          REGISTRY: ${{ vars.IMAGE_REGISTRY }}
      - name: Test the archives and images
        run: tools/check-release --kubernetes target/release-files
      - name: Test the packages
        run: |
          tools/check-package target/release-files/v*/packages/*_amd64.deb
          tools/check-package target/release-files/v*/packages/*.x86_64.rpm
      - name: Test the binaries under faults
        run: tools/check-release target/release-files faults
      - uses: actions/upload-artifact@v7
        with:
          name: release-files
          path: target/release-files/
          if-no-files-found: error
          compression-level: 0
