#!/usr/bin/env bash
# Downloads Kubernetes, etcd and Helm from conda-forge and the container runtime from Debian into
# build/, and builds the test images there. Existing results are reused.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
build=$PWD/build
mkdir -p "$build/debs" "$build/img"

say() { echo "e2e/kubernetes/build.sh: $*" >&2; }

install_kubernetes() {
	local packages=(kubernetes-{server,node,client}=1.34.3 etcd=3.4.16 kubernetes-helm=4.2.0)
	local stamp=$build/conda/.packages
	[ -e "$stamp" ] && [ "$(cat "$stamp")" = "${packages[*]}" ] && return
	if ! command -v micromamba > /dev/null; then
		say "micromamba is not in PATH: install it to download Kubernetes"
		exit 1
	fi
	say "fetching ${packages[*]}"
	rm -rf "$build/conda"
	micromamba create -q -y -p "$build/conda" -c conda-forge "${packages[@]}"
	echo "${packages[*]}" > "$stamp"
}

unpack_debian() {
	[ -e "$build/debs/.done-1" ] && return
	say "fetching containerd, runc, the CNI plugins and busybox"
	timeout 300 apt-get -qq update
	(cd "$build/debs" && timeout 600 apt-get -qq download containerd runc busybox-static containernetworking-plugins)
	local d
	for d in "$build"/debs/*.deb; do dpkg -x "$d" "$build/debs/x"; done
	touch "$build/debs/.done-1"
}

# Builds the helper images, so that the tests need no registry.
make_images() {
	local out=$build/img root=$build/img/root a links=()
	[ -e "$build/img/.done-1" ] && return
	say "making the images pause and busybox"
	mkdir -p "$root"
	CGO_ENABLED=0 go build -trimpath -ldflags '-s -w' -o "$root/pause" ./images/pause
	go run ./image -o "$out/pause.tar" -name registry.k8s.io/pause:3.10 -entrypoint /pause -ca '' "$root/pause=/pause"
	cp "$build/debs/x/bin/busybox" "$root/busybox"
	for a in $("$root/busybox" --list); do
		[ "$a" = busybox ] || links+=(-link "/bin/$a=busybox")
	done
	go run ./image -o "$out/busybox.tar" -name docker.io/library/busybox:1 -entrypoint /bin/sh -ca '' "${links[@]}" "$root/busybox=/bin/busybox"
	touch "$build/img/.done-1"
}

unpack_debian
install_kubernetes
make_images
say "ready: $build"
