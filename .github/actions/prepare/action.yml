name: Prepare the job's container
description: Lets the project's scripts use git, micromamba and nested containers.

runs:
  using: composite
  steps:
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - run: .github/actions/prepare/delegate-cgroups
      shell: bash
    - uses: mamba-org/setup-micromamba@v3
