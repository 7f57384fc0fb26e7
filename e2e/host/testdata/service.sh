# Commands read the configuration of the service, and do not take its place while it is down.
mkdir /run/etc /run/etc-work m1
mount -t overlay overlay -o lowerdir=/etc,upperdir=/run/etc,workdir=/run/etc-work /etc
mkdir -p /etc/shardwell
cat >/etc/shardwell/node.yaml <<EOF
cacheDir: /tmp/service-cache
originDir: /tmp/origin
controlSocket: /run/service.sock
anonymous: true
EOF
uri=file:///tmp/origin
expect 0 '^cacheDir: .*/tmp/service-cache.*/etc/shardwell/node.yaml' shardwell config
expect 0 '^# originDir: \[\]' shardwell config --cache-dir /tmp/other
expect 0 '^# cacheDir: \[\]' shardwell config --control-socket /tmp/private.sock
expect 1 'FAIL +service .*not running' shardwell doctor
expect 1 'cache-dir +/tmp/service-cache' shardwell doctor
expect 0 '^0 failures' shardwell doctor --config /etc/shardwell/node.yaml
expect 1 'systemctl start' shardwell mount $uri m1
expect 1 'systemctl start' shardwell mount $uri m1 --background
expect 1 'systemctl start' shardwell mount $uri m1 --foreground --config /etc/shardwell/node.yaml
expect 1 'systemctl start' shardwell get $uri copy
expect 1 'systemctl start shardwell.*doctor' shardwell status
test ! -e /run/service.sock

# An fstab entry waits for the service.
mount -t shardwell $uri m1 2>boot.log &
boot=$!
await grep -q waiting boot.log
shardwell node --config /etc/shardwell/node.yaml 2>node.log &
node=$!
wait $boot
expect 0 "$uri +/tmp/m1" shardwell status
expect 0 'Checked the running node' shardwell doctor
umount m1

# A user whom the node does not admit is told so, and gets a private node only by asking for one.
as_user mkdir m2
expect 1 'allow-users' as_user shardwell mount $uri m2 --background
expect 1 'allow-users' as_user shardwell get $uri user-copy
test ! -e /tmp/shardwell-65534/control.sock
as_user shardwell mount $uri m2 --background --control-socket /tmp/private.sock
as_user shardwell umount m2

# A mount of a stopped service either has ended, or is held open and unanswered, as by the keeper.
shardwell mount $uri m1
kill -STOP $node
rm /run/service.sock
expect 1 'm1 does not answer.*systemctl start shardwell.*doctor' timeout 15 shardwell status m1
kill -KILL $node
expect 1 'm1 does not answer.*systemctl start shardwell.*doctor' shardwell status m1
