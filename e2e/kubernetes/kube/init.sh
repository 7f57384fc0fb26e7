#!/usr/bin/env bash
# PID 1 of a node. It starts the components and reaps children. The kernel kills all components
# when it exits.
set -euo pipefail
. "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/lib.sh"
cd "$KUBE_DIR"

mount --make-rprivate /
# Drop inherited FUSE mounts, which would otherwise stay open after the host unmounts them.
mapfile -t inherited < <(awk '$3 ~ /^fuse(\.|blk|$)/ {print $2}' /proc/self/mounts)
for m in "${inherited[@]}"; do umount -cl "$(printf %b "$m")" || true; done
# Kubernetes components require a default route.
ip route replace default dev eth0

if [ "$KUBE_DIR" = "$control_dir" ]; then . "$here/control.sh"; else . "$here/worker.sh"; fi
touch run/ready

# Reap children until terminated.
trap 'exit 0' TERM
while :; do
	sleep 3600 &
	wait $! || true
done
