# doctor names each deliberately broken set-up, and passes a healthy one.
export SHARDWELL_ANONYMOUS=true SHARDWELL_METRICS_BIND=off
expect 0 '^0 failures' shardwell doctor file:///tmp/origin
expect 0 'ok +fuse .*fusermount3' as_user shardwell doctor

# The kernel, FUSE and limits.
expect 0 'ok +kernel +Linux 2.6.* has passthrough' setarch --uname-2.6 shardwell doctor
expect 1 'FAIL +fuse .*no such file' unshare -m sh -c 'mount -t tmpfs none /dev && shardwell doctor'
expect 1 'FAIL +fuse .*CAP_SYS_ADMIN' setpriv --bounding-set=-sys_admin --inh-caps=-sys_admin shardwell doctor
mount --bind /dev/null "$(command -v fusermount3)"
expect 1 'FAIL +fuse +fusermount3 not found' as_user shardwell doctor
chmod 600 /run/fuse
expect 1 'FAIL +fuse .*permission denied' as_user shardwell doctor
expect 0 'WARN +open-files' prlimit --nofile=256 shardwell doctor
expect 1 '"check":"memory","result":"fail".*"remedy"' shardwell doctor --memory 1000Ti --json

# Cache directories.
mkdir readonly full ram
mount -t tmpfs -o ro none readonly
mount -t tmpfs -o size=1M none full
mount -t tmpfs -o size=1G none ram
expect 1 'FAIL +cache-dir .*read-only' shardwell doctor --cache-dir readonly/c
expect 1 'FAIL +cache-dir .*nothing can be cached' shardwell doctor --cache-dir full/c
expect 1 'FAIL +cache-dir .*no such file' shardwell doctor --cache-dir unmounted/c
expect 0 'WARN +cache-dir .*tmpfs' shardwell doctor --cache-dir ram/c
as_user mkdir -m 600 unsearchable
expect 1 'FAIL +cache-dir .*permission denied' as_user shardwell doctor --cache-dir unsearchable

# Other files.
expect 1 'FAIL +socket .*read-only' shardwell doctor --control-socket /tmp/readonly/run/socket
expect 1 'FAIL +console' shardwell doctor --console-bind 0.0.0.0:7949 --console-password-file /dev/null
expect 1 'FAIL +origin-dir .*no such file' shardwell doctor --origin-dir /unmounted
expect 0 'WARN +keeper' shardwell doctor --keeper-socket /run/no-keeper
expect 1 '"check":"origin","result":"fail".*PEM' shardwell doctor --ca-file /etc/passwd --json

# The origin. The tests of package doctor cover S3 permissions and clock skew.
expect 1 'FAIL +identity' env AWS_EC2_METADATA_DISABLED=true shardwell doctor s3://data/ --anonymous=false
expect 1 'FAIL +list .*connection refused' shardwell doctor s3://data/ --endpoint http://127.0.0.1:1

# The cluster.
for name in secret other-secret; do head -c 32 /dev/urandom | base64 >$name; done
node() {
	shardwell node --name n$1 --cache-dir cache$1 --bind 127.0.0.1:700$1 --peer-bind 127.0.0.1:800$1 \
		--control-socket /run/n$1 --secret-file secret --origin-dir /tmp/origin "${@:2}" 2>n$1.log &
	await shardwell status --control-socket /run/n$1
}
reports() { grep -Eq "$2" <<<"$(shardwell doctor --control-socket /run/$1)"; }
expect 1 'FAIL +seeds .*refused' shardwell doctor --join 127.0.0.1:7001
expect 1 'WARN +network .*--bind' shardwell doctor --join 192.0.2.1
node 1 --max-origin-rate 4Mi --pprof-bind 127.0.0.1:6060
node 2 --join 127.0.0.1:7001 --max-origin-rate 4Mi
await reports n1 'ok +peers'
expect 1 'FAIL +ports .*in use' shardwell doctor --bind 127.0.0.1:7001
expect 1 'FAIL +ports .*6060.*in use' shardwell doctor --console-bind 127.0.0.1:6060
expect 1 'FAIL +cache-dir .*in use' shardwell doctor --cache-dir cache1
shardwell doctor --control-socket /run/n1 file:///tmp/origin
node 3 --join 127.0.0.1:7001 --secret-file other-secret --keeper-socket /run/no-keeper --cache-dir ram/c
await reports n3 'FAIL +seeds .*different secret'
reports n3 'WARN +keeper'
node 4 --join 127.0.0.1:7001 --chunk-size 16Mi
await reports n4 'WARN +members .*refused'
nft 'add table inet t; add chain inet t in { type filter hook input priority 0; }; add rule inet t in tcp dport 8002 drop'
reports n1 'FAIL +peers .*n2 at 127.0.0.1:8002'

# A node logs the same warnings at start-up.
await grep 'level=WARN.*tmpfs.*remedy=' n3.log

# Profiles are served on loopback only.
python3 -c 'import urllib.request as r; r.urlopen("http://127.0.0.1:6060/debug/pprof/heap").read()'
expect 2 'not a loopback address' shardwell node --cache-dir c --pprof-bind 0.0.0.0:6060

# The console of a real node shows the same faults, and requires its password.
node 5 --join 127.0.0.1:7001 --console-bind 0.0.0.0:7949 --console-password-file other-secret
mkdir mnt
shardwell mount --control-socket /run/n5 file:///tmp/origin mnt
console() {
	python3 -c 'import sys, urllib.request as r
print(r.urlopen(r.Request("http://127.0.0.1:7949", headers={"Authorization": "Basic " + sys.argv[1]})).read())' \
		"$(printf ":%s" "$1" | base64 -w0)"
}
expect 1 401 console wrong
expect 0 'file:///tmp/origin.*>n2<.*not responding.*>n1<.*healthy' console "$(cat other-secret)"
