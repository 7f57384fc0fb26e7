#!/usr/bin/env bash
# Downloads and builds the components of the test cluster in .cache/kubernetes. Each step runs again
# only when its definition or its input changes. An argument selects a single step.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
mkdir -p ../../.cache/kubernetes/{bin,debs,images}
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

# The control plane of the oldest version that the chart's kubeVersion allows.
download_oldest_kubernetes() {
	rm -rf "$out/oldest"
	micromamba create -q -y -p "$out/oldest" -c conda-forge kubernetes-{server,client}=1.29.4 \
		etcd=3.4.16 kubernetes-helm=4.2.0
}

download_runtime() {
	apt-get -qq update
	apt-get -qq install -y --no-install-recommends nftables skopeo > /dev/null
	# Unpack these instead of installing them, so that no service starts on the host.
	(cd "$out/debs" && apt-get -qq download containerd runc busybox-static containernetworking-plugins)
	for deb in "$out"/debs/*.deb; do dpkg -x "$deb" "$out/debs/root"; done
}

# image NAME:TAG BINARY PATH [ARGUMENT...] builds an image whose entry point is BINARY at PATH.
image() {
	go run ./image -o "$out/images/$(basename "${1%:*}").tar" -name "$1" -entrypoint "$3" -ca '' \
		"${@:4}" "$2=$3"
}

build_base_images() {
	local busybox=$out/debs/root/bin/busybox loader=/lib64/ld-linux-x86-64.so.2 links=()
	go build -ldflags '-s -w' -o "$out/bin/" ./images/pause
	image registry.k8s.io/pause:3.10 "$out/bin/pause" /pause
	image registry.k8s.io/kubectl:v1.34.3 "$out/conda/bin/kubectl" /bin/kubectl "$loader=$loader"
	for name in $("$busybox" --list | grep -vx busybox); do links+=(-link "/bin/$name=busybox"); done
	image docker.io/library/busybox:1 "$busybox" /bin/busybox "${links[@]}"
}

# module FIELD PATH prints the Dir or Version of a module that tools/go.mod requires.
module() { go -C tools list -m -f "{{.$1}}" "$2"; }

# The images have their official names, so the chart must ask for the versions in tools/go.mod.
build_controller_images() {
	go -C tools build -ldflags '-s -w' -o "$out/bin/" tool
	for tool in provisioner/v6:csi-provisioner resizer/v2:csi-resizer snapshotter/v8:{csi-snapshotter,snapshot-controller}; do
		local name=${tool#*:} path=github.com/kubernetes-csi/external-${tool%:*}
		image "registry.k8s.io/sig-storage/$name:$(module Version "$path")" "$out/bin/$name" "/$name"
	done
	image ghcr.io/kubeflow/training-v1/training-operator:test "$out/bin/training-operator.v1" /manager
}

# Volcano has a module of its own because it needs older Kubernetes libraries.
build_volcano() {
	for name in controller-manager scheduler; do
		go -C volcano build -ldflags '-s -w' -o "$out/bin/vc-$name" "volcano.sh/volcano/cmd/$name"
	done
}

# Renders the upstream manifests with the changes in addons.yaml.
build_manifests() {
	local dir=$out/manifests snapshotter=github.com/kubernetes-csi/external-snapshotter
	rm -rf "$dir" && mkdir "$dir"
	cp -r --no-preserve=mode "$(module Dir $snapshotter/client/v8)/config/crd" \
		"$(module Dir $snapshotter/v8)/deploy/kubernetes/snapshot-controller" "$dir"
	cp -r --no-preserve=mode "$(module Dir github.com/kubeflow/training-operator)/manifests" "$dir/kubeflow"
	# A kustomization cannot name a directory of plain manifests, so join Volcano's CRDs.
	cat "$(go -C volcano list -m -f '{{.Dir}}' volcano.sh/volcano)"/config/crd/*/bases/*.yaml > "$dir/volcano.yaml"
	cp addons.yaml "$dir/kustomization.yaml"
	"$out/conda/bin/kubectl" kustomize "$dir" > "$out/addons.yaml"
}

step download_kubernetes
[ -z "$only" ] || step download_oldest_kubernetes # only for make e2e-controller
step download_runtime
step build_base_images images/pause/*
step build_controller_images tools/go.mod
step build_volcano volcano/go.mod
step build_manifests tools/go.mod volcano/go.mod addons.yaml
