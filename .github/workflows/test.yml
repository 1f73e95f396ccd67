# Runs `make test` in a fresh clone. See CONTRIBUTING.md.
name: test

on:
  push:
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container:
      # The Makefile installs Debian's packages, and Ubuntu has no chromium-headless-shell.
      image: python:3.15-slim-bookworm
      # The tests kill process trees, mount file systems, and keep their files, including scripts, in /dev/shm.
      options: --init --privileged --tmpfs /dev/shm:exec,size=6g
    env:
      LANG: C.UTF-8
    steps:
      - name: Install what the minimal image lacks
        run: |
          apt-get update
          DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends \
            ca-certificates git iproute2 make openssl procps
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - run: make test
