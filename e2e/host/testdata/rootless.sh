# An unprivileged user mounts in the background with default settings.
uri=file:///tmp/origin/a,b
as_user mkdir m1 m2 m3
expect 0 'serving in the background' as_user shardwell mount $uri m1 --background --file-mode 0400
expect 0 "^shardwell#$uri fuse.shardwell ro,nosuid,nodev" findmnt -rno SOURCE,FSTYPE,OPTIONS /tmp/m1
as_user cmp m1/file origin/a,b/file
as_user dd if=m1/file iflag=direct bs=1M status=none | cmp - origin/a,b/file
expect 0 "$uri +/tmp/m1" as_user shardwell status

# A second mount shares the node but not the first mount's permissions.
as_user shardwell mount $uri m2
expect 0 '^644$' as_user stat -c %a m2/file
expect 1 user_allow_other as_user shardwell mount $uri m3 --allow-other
expect 1 busy as_user sh -c 'shardwell umount m1 <m1/file'

# The node exits after the last unmount, which releases the lock on its log.
log=/tmp/shardwell-65534/control.sock.log
as_user shardwell umount m1
as_user fusermount3 -u m2
flock -w 60 $log true

# The child's error and exit code reach the caller.
expect 1 'no such directory' as_user shardwell mount file:///missing m1 --background
expect 2 memory as_user shardwell mount $uri m1 --background --memory 1000Ti

# Concurrent commands start one node.
for m in m1 m2 m3; do as_user shardwell mount $uri $m --background 2>$m.out & done
wait
pid() { sed -n 's/.*(pid \([0-9]*\),.*/\1/p' "$@"; }
expect 1 '' grep 'check=' m?.out
[[ $(pid m?.out | wc -l) == 1 ]]
for m in m1 m2 m3; do as_user cmp $m/file origin/a,b/file; done

# Stale mounts can be removed or replaced.
kill -KILL "$(pid m?.out)"
flock -w 60 $log true
await as_user sh -c '! stat -f m2'
expect 0 'WARN +mounts +/tmp/m2 ' as_user shardwell doctor --anonymous
expect 0 'stale mount' as_user shardwell umount m2
as_user shardwell umount m3
as_user shardwell mount $uri m1 --background 2>m1.out

# SIGTERM unmounts even if a file is open.
as_user sh -c "exec <m1/file; kill $(pid m1.out); flock -w 60 $log true"
expect 1 '' findmnt /tmp/m1
