# The long tier of .ci/run, with fresh seeds. It takes longer than the six hours that GitHub's own runners allow.
name: Long tier

on:
  schedule:
    - cron: "41 0 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    runs-on: self-hosted
    # The scripts take packages from Debian, and create namespaces and containers.
    container:
      image: rust:1.100-bookworm
      # Without --init, no process reaps orphans, so a killed member would still seem to exist.
      options: --privileged --init
      # podman cannot keep its overlay file systems on the container's own.
      volumes:
        - /var/lib/containers
    timeout-minutes: 900
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The previous release is built from its commit.
          fetch-depth: 0
      - uses: ./.github/actions/prepare
      - run: .ci/run --long
      - uses: actions/upload-artifact@v7
        if: always()
        with:
          name: long-tier
          path: |
            target/long/results.tsv
            target/long/*.log
