# For a tag such as v0.1.7: runs CI, builds and checks the files of scripts/release, and attaches them to a draft
# release. The repository's variable MAINTAINER, if it is set, is the maintainer of the .deb.
name: Release

on:
  push:
    tags: ["v[0-9]*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/ci.yml

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # The programs need at most the glibc of this system. Podman needs the privileges.
    container:
      image: rust:1.100-bookworm
      options: --init --privileged --cgroupns host --ulimit memlock=-1
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: >-
          scripts/release --tag "$GITHUB_REF_NAME" --repository "$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
          ${MAINTAINER:+--maintainer "$MAINTAINER"}
        env:
          MAINTAINER: ${{ vars.MAINTAINER }}
      - run: RELEASE=target/dist scripts/test-long release
      - uses: actions/upload-artifact@v6
        with:
          name: dist
          path: target/dist
          if-no-files-found: error

  # Only this job may write, and it runs no code of the project or of its dependencies.
  draft:
    needs: [test, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: dist
          path: dist
      - run: >-
          gh release create "$GITHUB_REF_NAME" dist/* --repo "$GITHUB_REPOSITORY" --draft --verify-tag
          --title "GridKV ${GITHUB_REF_NAME#v}" --notes "CHANGELOG.md lists the changes."
        env:
          GH_TOKEN: ${{ github.token }}
