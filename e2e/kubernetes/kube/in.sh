#!/usr/bin/env bash
# Runs a command or a lib.sh function in the namespaces of a node.
#   usage: in.sh NODE_DIRECTORY COMMAND...
export KUBE_DIR=$1
shift
. "$(dirname "$(readlink -f "${BASH_SOURCE[0]}")")/lib.sh"
parent=$(< "$KUBE_DIR/run/unshare.pid")
read -r init < "/proc/$parent/task/$parent/children"
if [ "$(type -t "$1")" = function ]; then
	while read -r cgroup; do
		[ ! -d "$cgroup/init" ] || cgroup+=/init # see start.sh
		echo $$ > "$cgroup/cgroup.procs"
	done < "$KUBE_DIR/run/cgroups"
	exec nsenter -t "$init" -m -n -p -C --wd=/ -- bash -c ". '$here/lib.sh'; $*"
fi
exec nsenter -t "$init" -m -n -p --wd=/ -- "$@"
