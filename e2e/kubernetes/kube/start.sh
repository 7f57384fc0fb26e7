#!/usr/bin/env bash
# Runs the node in new mount, PID and cgroup namespaces and the caller's network namespace.
#   usage: KUBE_DIR=DIR start.sh
set -euo pipefail
. "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/lib.sh"
rm -rf "$KUBE_DIR/run"
mkdir -p "$KUBE_DIR/run/log" "$KUBE_DIR/state"

# Create a child cgroup in each hierarchy as the root of the new cgroup namespace.
: > "$KUBE_DIR/run/cgroups"
own_cgroups=$(cat /proc/self/cgroup) # read before any of it changes
while IFS=: read -r _ names path; do
	case $names in
	# In cgroup v2, only the root can both have processes and give controllers to its children.
	"") dir=/sys/fs/cgroup/unified$path; [ -d "$dir" ] || dir=/sys/fs/cgroup ;;
	name=*) dir=/sys/fs/cgroup/${names#name=}$path ;;
	*) dir=/sys/fs/cgroup/$names$path ;;
	esac
	own=${dir%/}/$(basename "$(dirname "$KUBE_DIR")")-$node_name
	mkdir -p "$own"
	if [ "$names" = cpuset ]; then
		cat "$dir/cpuset.cpus" > "$own/cpuset.cpus"
		cat "$dir/cpuset.mems" > "$own/cpuset.mems"
	fi
	echo "$own" >> "$KUBE_DIR/run/cgroups"
	echo $$ > "$own/cgroup.procs"
done <<< "$own_cgroups"
echo $$ > "$KUBE_DIR/run/unshare.pid"
boot=(unshare --mount --pid --fork --kill-child --mount-proc bash "$here/init.sh")
if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
	# Only cgroup v2 is mounted. The kubelet needs the namespace's root to be empty, so move on to a child of it.
	enable_controllers
	mkdir -p "$own/init"
	boot=(bash -c 'echo $$ > "$0/init/cgroup.procs" && exec "$@"' "$own" "${boot[@]}")
fi
exec unshare --cgroup "${boot[@]}"
