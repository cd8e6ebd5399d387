# All checks are in .ci/run. It runs as root, because it installs packages and starts containers.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: true

jobs:
  ci:
    runs-on: ubuntu-24.04
    # The scripts take packages from Debian, and create namespaces and containers.
    container:
      image: rust:1.100-bookworm
      # Without --init, no process reaps orphans, so a killed member would still seem to exist.
      options: --privileged --init
      # podman cannot keep its overlay file systems on the container's own.
      volumes:
        - /var/lib/containers
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: .ci/run
