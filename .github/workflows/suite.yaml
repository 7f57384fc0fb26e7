# Runs make targets in a Debian container. The tests need Debian's packages, /dev/fuse, network namespaces and a real
# file system in /tmp.
name: Suite

on:
  workflow_call:
    inputs:
      targets: {type: string, required: true}
      slow:
        description: Provides more time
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
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: ${{ runner.temp }}/tools/micromamba
          init-shell: none
      - run: |
          "$RUNNER_TEMP/tools/micromamba" create -q -y -p "$RUNNER_TEMP/tools/languages" -c conda-forge \
            nodejs=26 "python=$(cat .python-version)"
          sudo rm -rf /usr/local/lib/android /usr/share/dotnet
          sudo modprobe br_netfilter
      - run: |
          install -d -m 1777 "$RUNNER_TEMP/tmp"
          docker run --rm --init --privileged --cgroupns=host -e TARGETS -e TOOLS \
            -v "$PWD:/src:ro" -v "$RUNNER_TEMP/tmp:/tmp" -v "$TOOLS:$TOOLS:ro" golang:1.27-bookworm \
            sh -c 'cp -r /src /tmp/src && PATH=$TOOLS/languages/bin:$PATH:$TOOLS /tmp/src/.ci/run $TARGETS'
        env:
          TARGETS: ${{ inputs.targets }}
          TOOLS: ${{ runner.temp }}/tools
