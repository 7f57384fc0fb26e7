# Runs make targets in a Debian container. The tests need Debian's packages, /dev/fuse, network namespaces and a real
# file system in /tmp.
name: Suite

on:
  workflow_call:
    inputs:
      targets: {type: string, required: true}
      slow:
        description: Provides more time and disk space, micromamba and npm
        type: boolean
        default: false

permissions:
  contents: read

jobs:
  make:
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ inputs.slow && 300 || 40 }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          fetch-depth: 0 # the upgrade test builds an earlier commit
      - if: inputs.slow
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/tools/micromamba
          init-shell: none
      - if: inputs.slow
        run: |
          "$RUNNER_TEMP/tools/micromamba" create -q -y -p "$RUNNER_TEMP/tools/node" -c conda-forge nodejs=22
          sudo rm -rf /usr/local/lib/android /usr/share/dotnet
          sudo modprobe br_netfilter
      - run: |
          install -d -m 1777 "$RUNNER_TEMP/tmp"
          docker run --rm --init --privileged --cgroupns=host -e TARGETS -e TOOLS \
            -v "$PWD:/src:ro" -v "$RUNNER_TEMP/tmp:/tmp" -v "$TOOLS:$TOOLS:ro" golang:1.26-bookworm \
            sh -c 'cp -r /src /tmp/src && PATH=$PATH:$TOOLS:$TOOLS/node/bin /tmp/src/.ci/run $TARGETS'
        env:
          TARGETS: ${{ inputs.targets }}
          TOOLS: ${{ runner.temp }}/tools
