# The demo runs without root and leaves nothing behind.
as_user mkdir scratch
TMPDIR=/tmp/scratch as_user shardwell demo --check | tee out
grep -Eq '^epoch 1 .*x .* 1\.00$' out
grep -Eq '^epoch 2 .*x .* 0\.00$' out
grep -Eq '^checkpoint .*x +805 MB -> 268 MB +1\.00$' out
rmdir scratch
