#!/usr/bin/env bash
# Downloads and builds the components of the test cluster in .cache/kubernetes. Each step runs again
# only when its definition or its input changes. An argument selects a single step.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
mkdir -p ../../.cache/kubernetes/{bin,debs,images,manifests}
out=$(realpath ../../.cache/kubernetes)
export CGO_ENABLED=0 GOFLAGS="-mod=readonly -trimpath"

only=${1:-}

# step FUNCTION [INPUT_FILE...]
step() {
	[ "${only:-$1}" = "$1" ] || return 0
	local sum
	sum=$(declare -f "$1" | cat - "${@:2}" | sha256sum)
	[ "$(cat "$out/.$1" 2> /dev/null)" = "$sum" ] && return
	echo "e2e/kubernetes/build.sh: $1" >&2
	"$1"
	echo "$sum" > "$out/.$1"
}

download_kubernetes() {
	if ! command -v micromamba > /dev/null; then
		echo "micromamba is not in PATH: install it to download Kubernetes" >&2
		exit 1
	fi
	rm -rf "$out/conda"
	micromamba create -q -y -p "$out/conda" -c conda-forge kubernetes-{server,node,client}=1.34.3 \
		etcd=3.4.16 kubernetes-helm=4.2.0 coredns=1.8.4
}

download_runtime() {
	apt-get -qq update
	apt-get -qq install -y --no-install-recommends nftables skopeo > /dev/null
	# Unpack these instead of installing them, so that no service starts on the host.
	(cd "$out/debs" && apt-get -qq download containerd runc busybox-static containernetworking-plugins)
	for deb in "$out"/debs/*.deb; do dpkg -x "$deb" "$out/debs/root"; done
}

# image NAME:TAG BINARY PATH [FLAG...] builds an image whose entry point is BINARY at PATH.
image() {
	go run ./image -o "$out/images/$(basename "${1%:*}").tar" -name "$1" -entrypoint "$3" -ca '' \
		"${@:4}" "$2=$3"
}

build_base_images() {
	local busybox=$out/debs/root/bin/busybox links=()
	go build -ldflags '-s -w' -o "$out/bin/" ./images/pause
	image registry.k8s.io/pause:3.10 "$out/bin/pause" /pause
	image registry.k8s.io/kubectl:v1.34.3 "$out/conda/bin/kubectl" /bin/kubectl
	for name in $("$busybox" --list | grep -vx busybox); do links+=(-link "/bin/$name=busybox"); done
	image docker.io/library/busybox:1 "$busybox" /bin/busybox "${links[@]}"
}

step download_kubernetes
step download_runtime
step build_base_images
