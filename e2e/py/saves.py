"""Saves one checkpoint of a job with a rank on each mount, and prunes the job's older ones by their markers.

Usage: saves.py JOB STEP STYLE BYTES MOUNT...

Every style ignores the result of close. "rename" writes under a temporary name, and "fsync" also syncs the
file. A save that meets an error is skipped with exit status 3.
"""

import ctypes
import glob
import os
import sys
import tempfile

job, step, style, size, *mounts = sys.argv[1:]


def save(name, data):
    if style == "plain":
        fd = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC)
    else:
        fd, temporary = tempfile.mkstemp(dir=os.path.dirname(name))
    try:
        os.write(fd, data)
        if style == "fsync":
            os.fsync(fd)
    finally:
        ctypes.CDLL(None).close(fd)
    if style != "plain":
        os.rename(temporary, name)


def prune():
    for marker in sorted(glob.glob(f"{mounts[0]}{job}-*.done"))[:-1]:
        os.unlink(marker)
        for shard in glob.glob(marker.removesuffix("done") + "*"):
            os.unlink(shard)


try:
    prune()
    for rank, mount in enumerate(mounts):
        save(f"{mount}{job}-{step}.{rank}", step.encode().ljust(int(size) if rank else 1000, b"\0"))
    save(f"{mounts[0]}{job}-{step}.done", b"")
    prune()
except OSError as error:
    print(job, step, error, file=sys.stderr)
    sys.exit(3)
