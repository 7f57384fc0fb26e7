# Run this with `make release`, which sets VERSION and LDFLAGS.
version: 2
project_name: shardwell

before:
  hooks:
    - sh -c 'test "{{ .Version }}" = "$VERSION" || { echo "the tag must be v$VERSION, as in Chart.yaml" >&2; exit 1; }'

snapshot:
  version_template: "{{ .Env.VERSION }}"

builds:
  - &build
    id: shardwell
    binary: shardwell
    main: ./cmd/shardwell
    goos: [linux]
    goarch: [amd64, arm64]
    ldflags: ["{{ .Env.LDFLAGS }}"]
    mod_timestamp: "{{ .CommitTimestamp }}"
  - {<<: *build, id: keeper, binary: shardwell-keeper, main: ./cmd/shardwell-keeper}
  - {<<: *build, id: controller, binary: shardwell-controller, main: ./cmd/shardwell-controller}

archives:
  - files:
      - LICENSE
      - NOTICE
      - CHANGELOG.md
      - {src: bin/LICENSES, strip_parent: true}
      - {src: deploy/systemd, dst: systemd}

sboms:
  - artifacts: archive
    args: [$artifact, --output, spdx-json=$document]

checksum:
  name_template: checksums.txt

changelog:
  disable: true

release:
  draft: true
  header: See [CHANGELOG.md](https://github.com/shardwell/shardwell/blob/{{ .Tag }}/CHANGELOG.md).
