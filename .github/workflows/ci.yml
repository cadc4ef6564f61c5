name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        # The three parts of .ci/run.
        set: [lint, core, rest]
    container:
      image: debian:12
      # The tests create network namespaces, and the job runs its own Docker engine.
      options: --privileged --init --cgroupns=host
      volumes: [/var/lib/docker]
      env:
        DOCKER_HOST: unix:///run/job-docker.sock
        PERUN_REQUIRE_DOCKER: "1"
    steps:
      - name: Install the prerequisites
        run: apt-get update && apt-get install -y git ca-certificates python3 docker.io docker-compose
      - uses: actions/checkout@v4
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/engine
      - run: ./test.sh ${{ matrix.set }}

  readme:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    strategy:
      fail-fast: false
      matrix:
        release: [bookworm, trixie]
    steps:
      - uses: actions/checkout@v4
      - run: tests/fresh-debian ${{ matrix.release }}
