expect 2 '^demo: --nodes 100: must be 1 to 9$' ./demo --nodes 100

# The demo runs without root and leaves nothing behind.
as_user mkdir scratch
TMPDIR=/tmp/scratch as_user ./demo --check | tee out
grep -Eq '^epoch 1 .*x .* [1-3]\.[0-9]+$' out
grep -Eq '^epoch 2 .*x .* 0\.00$' out
grep -Eq '^checkpoint .*x +805 MB -> [0-9]+ MB +[1-3]\.[0-9]+$' out

# So does an interrupted demo. The shell would otherwise ignore SIGINT for a background command.
TMPDIR=/tmp/scratch env --default-signal=INT ./demo --nodes 2 2>err &
await grep node-2/mount /proc/mounts
kill -INT $!
if wait $!; then exit 1; fi
expect 0 '^demo: interrupted$' cat err
rmdir scratch
