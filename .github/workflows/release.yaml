name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yaml

  cluster:
    strategy:
      fail-fast: false
      matrix:
        targets: [e2e-kubernetes, e2e-upgrade, e2e-alerts, race-all]
    uses: ./.github/workflows/suite.yaml
    with:
      targets: ${{ matrix.targets }}
      slow: true

  publish:
    needs: [ci, cluster]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    permissions:
      contents: write
      packages: write
      attestations: write
      id-token: write # signs the attestations
    steps:
      - uses: actions/checkout@v5
        with: {persist-credentials: false}
      - uses: actions/setup-go@v6
        with: {go-version: "1.27", check-latest: true}
      - run: make release "VERSION=${GITHUB_REF_NAME#v}"
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: dist/*
      - name: Draft a release with the packages, the archives, the chart and the wheel
        run: |
          awk -v version="${GITHUB_REF_NAME#v}" '/^## / { found = $2 == version; next } found' CHANGELOG.md >notes.md
          test -s notes.md
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --notes-file notes.md dist/*
        env:
          GITHUB_TOKEN: ${{ github.token }}
      - uses: docker/setup-buildx-action@v3
      - uses: docker/login-action@v3
        with:
          registry: ghcr.io
          username: ${{ github.actor }}
          password: ${{ github.token }}
      - name: Push the image and the chart
        id: push
        run: |
          version=${GITHUB_REF_NAME#v}
          image=ghcr.io/${GITHUB_REPOSITORY,,}
          docker buildx build -f deploy/Dockerfile --platform linux/amd64,linux/arm64 --sbom=true \
            --build-arg "VERSION=$version" -t "$image:$version" --metadata-file "$RUNNER_TEMP/image.json" --push .
          helm push "dist/shardwell-$version.tgz" "oci://ghcr.io/${GITHUB_REPOSITORY_OWNER,,}/charts"
          digest=$(jq -er '."containerimage.digest"' "$RUNNER_TEMP/image.json")
          printf 'image=%s\ndigest=%s\n' "$image" "$digest" >>"$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ steps.push.outputs.image }}
          subject-digest: ${{ steps.push.outputs.digest }}
          push-to-registry: true
