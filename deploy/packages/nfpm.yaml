# The deb and rpm packages. `make packages` runs nFPM with this file in the repository root.
name: shardwell
version: ${VERSION}
arch: ${ARCH}
section: utils
maintainer: The Shardwell Authors
homepage: https://github.com/shardwell/shardwell
license: Apache-2.0
description: |-
  Distributed dataset cache for GPU clusters
  Shardwell mounts a bucket as a directory, and caches it on the disks of a cluster.
depends: [ca-certificates]
recommends: [fuse3] # for mounts by users other than root
rpm:
  buildhost: localhost # keeps the package reproducible

# There is no default /etc/shardwell/node.yaml: once that file exists, commands expect the service to run.
contents:
  - src: bin/linux-${ARCH}/shardwell
    dst: /usr/bin/shardwell
    expand: true
    file_info: {mode: 0755}
  - src: bin/linux-${ARCH}/shardwell-keeper
    dst: /usr/bin/shardwell-keeper
    expand: true
    file_info: {mode: 0755}
  - src: ../bin/shardwell
    dst: /usr/sbin/mount.shardwell
    type: symlink
  - src: deploy/systemd/*.service
    dst: /usr/lib/systemd/system/
    file_info: {mode: 0644}
  - dst: /etc/shardwell
    type: dir
  - src: deploy/packages/needrestart.conf
    dst: /etc/needrestart/conf.d/shardwell.conf
    type: config
    packager: deb
    file_info: {mode: 0644}
  - dst: /usr/share/doc/shardwell
    type: dir
  - src: bin/LICENSES
    dst: /usr/share/doc/shardwell/copyright
    file_info: {mode: 0644}
  - src: deploy/systemd/mnt-datasets.mount
    dst: /usr/share/doc/shardwell/mnt-datasets.mount
    file_info: {mode: 0644}

scripts:
  postinstall: deploy/packages/postinstall
  preremove: deploy/packages/preremove
  postremove: deploy/packages/postremove
