# The recipes' script formats only blank disks, and keeps its file system across a reboot.
mount -t tmpfs tmpfs /var
findmnt --types devtmpfs /dev || mount -t devtmpfs devtmpfs /dev # a container's /dev lacks new loop devices
truncate -s 32M blank.img used.img
mkfs.ext4 -q -L used used.img
blank=$(losetup --find --show blank.img)
used=$(losetup --find --show used.img)
# Detaching an open device takes effect when this shell exits.
exec 3<"$blank" 4<"$used"
losetup --detach "$blank" "$used"

expect 1 'no disk matches' env DISKS='/tmp/link-*' mount-nvme
expect 1 'not a block device' env DISKS=/tmp/blank.img mount-nvme
expect 1 "$used is not blank" env DISKS="$blank $used" mount-nvme
expect 0 'LABEL="used"' blkid -p "$used"
test ! -e /var/mnt/nvme/cache

ln -s "$blank" link-1
ln -s "$blank" link-2
export DISKS='/tmp/link-*'
expect 0 "$blank" mount-nvme
touch /var/mnt/nvme/cache/kept
mount-nvme
umount /var/mnt/nvme
test ! -e /var/mnt/nvme/cache
mount-nvme
test -e /var/mnt/nvme/cache/kept
