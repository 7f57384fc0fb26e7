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
    env:
      CACHED: |
        ~/suite/go-build
        ~/suite/go-mod
        ~/suite/tmp/src/.cache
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
      # A repository's caches are limited in size, so the slow suites save none, and use that of e2e.
      - uses: actions/cache/restore@v5
        id: cache
        with:
          path: ${{ env.CACHED }}
          key: >-
            suite ${{ inputs.slow && 'e2e' || inputs.targets }}
            ${{ hashFiles('**/go.mod', 'Makefile', 'e2e/setup', '.python-version', '**/requirements-lint.txt') }}
      - run: |
          mkdir -p ~/suite/{go-build,go-mod,tmp/src}
          chmod 1777 ~/suite/tmp
          sudo chown -R root: ~/suite
          docker run --rm --init --privileged --cgroupns=host -e TARGETS -e TOOLS \
            -v "$PWD:/src:ro" -v "$HOME/suite/tmp:/tmp" -v "$TOOLS:$TOOLS:ro" \
            -v "$HOME/suite/go-build:/root/.cache/go-build" -v "$HOME/suite/go-mod:/go/pkg/mod" golang:1.27-bookworm \
            sh -c 'cp -r /src/. /tmp/src && PATH=$TOOLS/languages/bin:$PATH:$TOOLS /tmp/src/.ci/run $TARGETS'
        env:
          TARGETS: ${{ inputs.targets }}
          TOOLS: ${{ runner.temp }}/tools
      # The Python environment with torch takes about 6 GB, which would displace the other caches.
      - id: prepare
        if: ${{ !inputs.slow && github.ref == 'refs/heads/main' && steps.cache.outputs.cache-hit != 'true' }}
        run: |
          sudo rm -rf ~/suite/tmp/src/.cache/venv
          sudo chown -R "$(id -u)" ~/suite
      - uses: actions/cache/save@v5
        if: steps.prepare.outcome == 'success'
        with:
          path: ${{ env.CACHED }}
          key: ${{ steps.cache.outputs.cache-primary-key }}
