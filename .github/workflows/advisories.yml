# An advisory can appear at any time, so the dependencies are also checked while nothing is pushed.
name: Advisories

on:
  schedule:
    - cron: "23 5 * * 1"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
      - run: tools/check-dependencies --fetch-advisories
