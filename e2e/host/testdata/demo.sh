# The demo runs without root and leaves nothing behind.
as_user mkdir scratch
TMPDIR=/tmp/scratch as_user shardwell demo --check | tee out
grep -Eq '^epoch 1 .*x .* 1\.[0-9]+$' out
grep -Eq '^epoch 2 .*x .* 0\.00$' out
grep -Eq '^checkpoint .*x +805 MB -> [0-9]+ MB +1\.[0-9]+$' out
rmdir scratch
