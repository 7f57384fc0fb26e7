# Functions for the "test:" comments of the guides, which prepare what an example assumes.

cache_size=1Gi # of each node

# end_step marks the end of a command's output, and preserves the command's exit status.
end_step() {
	local status=$?
	echo "@@@ $status"
	return $status
}

# await PATTERN COMMAND... repeats the command until its output matches the pattern, for up to a minute.
await() {
	local deadline=$((SECONDS + 60))
	until "${@:2}" 2>&1 | grep -q "$1"; do
		if ((SECONDS > deadline)); then
			"${@:2}"
			tail /var/log/*
			return 1
		fi
		sleep 0.1
	done
}

# start_cluster [DIRS] runs three nodes. gpu-1 is the local node, has a keeper, and caches in DIRS.
start_cluster() {
	local n
	mkdir -p /etc/shardwell /run/shardwell /nvme0/shardwell /lustre
	[[ -e /etc/shardwell/secret ]] || (umask 077 && head -c 32 /dev/urandom | base64 >/etc/shardwell/secret)
	cat >/etc/shardwell/node.yaml <<-END
		cacheDir: [${1:-/nvme0/shardwell=$cache_size}]
		bind: 192.0.2.1:7946
		peerBind: 192.0.2.1:7947
		join: [192.0.2.1, 192.0.2.2]
		secretFile: /etc/shardwell/secret
		originDir: [/lustre]
	END
	ip address add 192.0.2.1/32 dev lo
	shardwell-keeper --socket /run/shardwell/keeper.sock &>/var/log/keeper &
	await keeper.sock ls /run/shardwell || return
	start_daemon || return
	start_peer 2
	start_peer 3
	for n in 1 2 3; do
		await '^shardwell_ring_members 3' curl -s http://127.0.0.$n:7948/metrics || return
	done
}

# start_shared_cluster runs nodes whose caches are full of a pinned model and of the dataset of a tenant.
start_shared_cluster() {
	cache_size=20Mi
	install -D -m 600 /dev/stdin /etc/shardwell/password <<<'a password for the guide'
	export SHARDWELL_CONSOLE_PASSWORD_FILE=/etc/shardwell/password
	start_cluster && write_credentials /etc/team-a/credentials && mkdir -p /mnt/team-a &&
		shardwell warm s3://models/llama/ --pin &&
		shardwell mount s3://datasets/imagenet /mnt/team-a --credentials-file /etc/team-a/credentials &&
		cksum /mnt/team-a/* &&
		await '^shardwell_cache_refused_bytes_total [1-9]' curl -s http://127.0.0.{1,2,3}:7948/metrics
}

# end_tenant_mount DIR URI unmounts DIR, and waits until the cluster has forgotten the mount's settings.
end_tenant_mount() {
	shardwell umount "$1" && await '^0$' sh -c "shardwell warm --check $2 2>&1 | grep -c warning"
}

# keep_opening FILE opens the file repeatedly, until stop_opening.
keep_opening() {
	while : <"$1"; do sleep 0.1; done &
	opener_pid=$!
}

stop_opening() {
	kill "$opener_pid"
}

# start_daemon and stop_daemon do for gpu-1 what systemctl does.
start_daemon() {
	shardwell node --config /etc/shardwell/node.yaml --keeper-socket /run/shardwell/keeper.sock &>>/var/log/gpu-1 &
	daemon_pid=$!
	await alive shardwell status
}

stop_daemon() {
	kill "$daemon_pid" && wait "$daemon_pid"
}

# start_peer N starts the node gpu-N, and does not wait for it.
start_peer() {
	mkdir -p "/nvme$1/shardwell"
	ip address add "192.0.2.$1/32" dev lo
	shardwell node --config /etc/shardwell/node.yaml --name "gpu-$1" --cache-dir "/nvme$1/shardwell=$cache_size" \
		--bind "192.0.2.$1:7946" --peer-bind "192.0.2.$1:7947" --metrics-bind "127.0.0.$1:7948" \
		--control-socket "/run/shardwell/gpu-$1.sock" &>"/var/log/gpu-$1" &
}

# new_disk DIR mounts an empty ext4 file system, and creates a cache directory on it.
new_disk() {
	local image
	image=$(mktemp) && truncate -s 256M "$image" && mkfs.ext4 -q "$image" &&
		mkdir -p "$1" && mount -o loop "$image" "$1" && mkdir "$1/shardwell"
}

# fail_disk DIR makes the file system fail like one whose drive is gone (EXT4_IOC_SHUTDOWN, without flushing the log).
fail_disk() {
	python3 -c 'import fcntl, os, struct, sys
fcntl.ioctl(os.open(sys.argv[1], os.O_RDONLY), 0x8004587D, struct.pack("I", 2))' "$1"
}

mount_data() {
	mkdir /data && shardwell mount s3://datasets/imagenet /data
}

# upload BUCKET/KEY creates an object without Shardwell.
upload() {
	curl -fsS -T /etc/hosts "$AWS_ENDPOINT_URL/$1"
}

# write_credentials FILE writes keys that differ from those of the nodes.
write_credentials() {
	printf '%s\n' '[default]' aws_access_key_id=team aws_secret_access_key=secret | install -D -m 600 /dev/stdin "$1"
}

# write_copying_program FILE writes a program that reads a dataset, and saves its first shard as a checkpoint.
write_copying_program() {
	cat >"$1" <<-END
		import pathlib, sys
		data, checkpoints = map(pathlib.Path, sys.argv[1:])
		shards = [path.read_bytes() for path in sorted(data.iterdir())]
		(checkpoints / "step").write_bytes(shards[0])
	END
}

first_python_block() {
	awk '/^```/ && inside {exit} inside {print} /^```python/ {inside = 1}' /opt/page.md
}

# become_user makes the later mkdir, ls and shardwell commands run without root.
become_user() {
	export HOME=/home/alice
	chown 1001 $HOME && cd $HOME || return
	as_user() { setpriv --reuid 1001 --regid 1001 --clear-groups "$@"; }
	mkdir() { as_user mkdir "$@"; }
	ls() { as_user ls "$@"; }
	shardwell() { as_user shardwell "$@"; }
}
