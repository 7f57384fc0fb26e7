name: Release tools
description: Installs the programs that make check-release and make release need.
runs:
  using: composite
  steps:
    - uses: actions/setup-go@v6
      with: {go-version: "1.26", check-latest: true}
    - uses: goreleaser/goreleaser-action@v6
      with: {version: v2.11.2, install-only: true}
    - uses: anchore/sbom-action/download-syft@v0
      with: {syft-version: v1.44.0}
    - shell: bash
      run: |
        go install github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
        sudo apt-get update -q
        sudo apt-get install -q -y prometheus
