name: Prepare the job's container
description: Lets the project's scripts use git, micromamba, Python, Node.js and nested containers.

runs:
  using: composite
  steps:
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - run: .github/actions/prepare/delegate-cgroups
      shell: bash
    - uses: mamba-org/setup-micromamba@v3
    # Debian 12 has older releases.
    - run: |
        tools/fetch-conda .cache/languages python=3.15 pip nodejs=26 -- python3 node npm
        echo "$PWD/.cache/languages" >> "$GITHUB_PATH"
      shell: bash
