# mount(8) starts one node per entry if none is running. m2 is an empty bind mount.
mkdir m1 m2 volume
mount --bind volume m2
cat >fstab <<EOF
file:///tmp/origin     /tmp/m1 shardwell _netdev,allow_other,x-systemd.after=shardwell.service 0 0
file:///tmp/origin/a,b /tmp/m2 shardwell defaults,cache-dir=/tmp/cache=1Gi 0 0
EOF
mount --fstab fstab -a
expect 0 'already mounted' mount --fstab fstab -a
as_user cmp m1/a,b/file origin/a,b/file
cmp m2/file origin/a,b/file
expect 1 'Permission denied' as_user cat m2/file
umount m1
shardwell umount m2
for log in /run/shardwell/mount-*.log; do flock -w 60 "$log" true; done
expect 0 volume findmnt /tmp/m2

expect 1 'unknown mount option "color"' mount -t shardwell -o color file:///tmp/origin m1
expect 32 'no such directory' mount -t shardwell file:///missing m1
expect 32 'no node is running' mount -t shardwell -o control-socket=/run/shardwell/control.sock file:///tmp/origin m1

# A running node serves the mount.
shardwell node --cache-dir cache --origin-dir /tmp/origin 2>node.log &
await shardwell status
mount --fstab fstab /tmp/m1
expect 0 'file:///tmp/origin +/tmp/m1' shardwell status
expect 1 'run as root' as_user shardwell status
umount m1
