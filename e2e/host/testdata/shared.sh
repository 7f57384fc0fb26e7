# A user finds the machine's node with default settings, and needs no access to FUSE.
chmod 600 /run/fuse
mkdir -m 700 closed
shardwell node --cache-dir cache --anonymous --metrics-bind off --origin-dir /tmp/origin --origin-dir /tmp/closed \
	--allow-users '*' --allow-node-identity 65534=file:///tmp/origin 2>node.log &
await shardwell status
as_user mkdir m1 m2 m3
expect 1 "node's identity" as_user shardwell mount file:///tmp/closed m1
as_user shardwell mount file:///tmp/origin m1
expect 0 'nosuid,nodev.*user_id=65534,group_id=65534,default_permissions$' findmnt -rno OPTIONS /tmp/m1
expect 0 '^1 object, .* on 1 node' as_user shardwell warm m1/a,b
expect 0 '^1 object, ' shardwell warm m1
expect 2 'pin does not apply' as_user shardwell warm m1 --pin=7d
expect 1 'not in a mount' as_user shardwell warm m2
as_user cmp m1/a,b/file origin/a,b/file

# A mount that the job cannot see is an error.
expect 1 'private mount namespace' unshare -m setpriv --reuid=65534 --regid=65534 --clear-groups \
	shardwell mount file:///tmp/origin m2

# The user can unmount after moving the mount point, and root can unmount for the user.
as_user mkdir -p parent/m
as_user shardwell mount file:///tmp/origin parent/m
as_user mv parent moved
as_user shardwell umount moved/m
shardwell umount m1
shardwell umount m2
expect 1 '^0$' grep -c file:///tmp/origin /proc/self/mountinfo

# One user cannot fill the node's table of mounts.
as_user sh -ec 'for i in $(seq 64); do mkdir d$i; shardwell mount file:///tmp/origin d$i 2>/dev/null; done'
expect 1 'limit of 64 mounts' as_user shardwell mount file:///tmp/origin m3
as_user shardwell umount d1
as_user shardwell mount file:///tmp/origin m3
