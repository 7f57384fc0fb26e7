expect 2 '^demo: unexpected argument "now": see --help$' ./demo now

# The demo runs without root and leaves nothing behind.
as_user mkdir scratch
TMPDIR=/tmp/scratch as_user ./demo --check | tee out
test "$(grep -Ec '^epoch [123].* s .* s +197 MB +[0-9]+ MB$' out)" = 3
grep -Eq '^node lost, restore .* s .* s +226 MB +[0-9]+ MB$' out
grep -q '^Next, ' out

# So does an interrupted demo. The shell would otherwise ignore SIGINT for a background command.
TMPDIR=/tmp/scratch env --default-signal=INT ./demo 2>err &
await grep node-4/mount /proc/mounts
kill -INT $!
if wait $!; then exit 1; fi
expect 0 '^demo: interrupted$' cat err
rmdir scratch
