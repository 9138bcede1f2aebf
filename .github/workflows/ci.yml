# Runs `.ci/run` for each push and pull request, and `.ci/run all` every night. The script holds all checks; this file
# only provides the machine that the script expects.
name: CI

on:
  push:
  pull_request:
  schedule:
    - cron: "17 2 * * *"

permissions:
  contents: read

# A new commit cancels a pull request's earlier run. Every other run has a group of its own.
concurrency:
  group: ${{ github.head_ref && github.ref || github.run_id }}
  cancel-in-progress: true

jobs:
  run:
    name: ${{ github.event_name == 'schedule' && '.ci/run all' || '.ci/run' }}
    runs-on: ubuntu-24.04
    # A run with an empty cache also builds etcd and the earlier releases of kvd.
    timeout-minutes: ${{ github.event_name == 'schedule' && 360 || 120 }}
    container:
      # Debian 12 with rustup, which installs the toolchain that rust-toolchain.toml names.
      image: rust:1-bookworm
      # The lab creates network namespaces and mounts. `--init` reaps the processes that lose their parent in a test.
      options: --privileged --init
      volumes:
        # A container's own /dev does not show the loop devices that the lab creates.
        - /dev:/dev
    defaults:
      run:
        shell: bash
    steps:
      - name: Install Java, Maven and Python
        env:
          DEBIAN_FRONTEND: noninteractive
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends openjdk-17-jdk-headless maven python3 python3-venv zstd

      - uses: actions/checkout@v5
        with:
          # The tests of upgrades build earlier releases from their commits.
          fetch-depth: 0
          persist-credentials: false

      - name: Let root use the checkout, which belongs to the runner's user
        run: git config --global --add safe.directory "$GITHUB_WORKSPACE"

      - uses: actions/setup-go@v6
        with:
          go-version: "1.26"
          cache: false

      - uses: actions/setup-node@v5
        with:
          node-version: "20"
          package-manager-cache: false

      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none

      - name: Cache the programs that the tests run
        uses: actions/cache@v5
        with:
          path: ~/.cache/kvd-tests
          key: kvd-tests-${{ runner.arch }}-${{ hashFiles('tests/install', 'tests/get-*', 'tests/build-*') }}

      - if: github.event_name != 'schedule'
        run: .ci/run

      - if: github.event_name == 'schedule'
        run: .ci/run all
