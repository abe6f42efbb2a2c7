name: Prepare
description: Gives the container of a job the two things that the scripts do not set up themselves.
runs:
  using: composite
  steps:
    # The clone belongs to the runner's user, and the job runs as root.
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    # Without micromamba, the steps that need a tool of conda-forge are skipped.
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
        generate-run-shell: false
