name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yaml

  publish:
    needs: ci
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: write
      packages: write
    steps:
      - uses: actions/checkout@v5
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: ./.github/actions/release-tools
      - name: Draft a release with archives, checksums and SBOMs
        run: make release RELEASE_FLAGS=
        env:
          GITHUB_TOKEN: ${{ github.token }}
      - uses: docker/setup-buildx-action@v3
      - uses: docker/login-action@v3
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - name: Push the image and the chart
        run: |
          version=${GITHUB_REF_NAME#v}
          docker buildx build -f deploy/Dockerfile --platform linux/amd64,linux/arm64 --sbom=true \
            --build-arg "VERSION=$version" -t "ghcr.io/${GITHUB_REPOSITORY,,}:$version" --push .
          helm package deploy/helm/shardwell --destination dist
          helm push "dist/shardwell-$version.tgz" "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
