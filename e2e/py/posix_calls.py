"""Evaluates expressions that make file system calls, and prints their outcomes as JSON.

Usage: posix_calls.py DIRECTORY EXPRESSION...

Each expression has the names of the module os and a new directory. Its outcome is its value or error,
and the files that remain when its descriptors are closed.
"""

import ctypes
import errno
import fcntl
import json
import mmap
import os
import sys
import zlib
from pathlib import Path

AT_FDCWD = -100
libc = ctypes.CDLL(None, use_errno=True)


def check(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), "")


def rename2(source, target, flags):
    check(libc.renameat2(AT_FDCWD, source.encode(), AT_FDCWD, target.encode(), flags))


def fallocate(fd, size):
    check(libc.fallocate(fd, 0, ctypes.c_int64(0), ctypes.c_int64(size)))


def copy_file_range(source, target, size):
    """Portable builds of Python lack os.copy_file_range."""
    copied = libc.copy_file_range(source, None, target, None, ctypes.c_size_t(size), 0)
    check(copied)
    return copied


def describe(path):
    if path.is_symlink():
        return os.readlink(path)
    return zlib.crc32(path.read_bytes()) if path.is_file() else None


def evaluate(directory, expression):
    os.umask(0o022)
    for name in directory, directory / "d", directory / "e":
        name.mkdir()
    os.chdir(directory)
    Path("f").write_text("file")
    Path("d/x").write_text("nested")
    names = dict(vars(os), fcntl=fcntl, mmap=mmap, rename2=rename2, fallocate=fallocate, NOREPLACE=1, EXCHANGE=2)
    names["copy_file_range"] = copy_file_range
    try:
        result = repr(eval(expression, names))
    except OSError as e:
        result = "EOPNOTSUPP" if e.errno == errno.EOPNOTSUPP else errno.errorcode[e.errno]
    os.closerange(3, 100)
    files = {str(p): describe(p) for p in sorted(Path().rglob("*"))}
    return {"Result": result, "Files": ascii(files)}


if __name__ == "__main__":
    root = Path(sys.argv[1])
    json.dump([evaluate(root / str(i), expression) for i, expression in enumerate(sys.argv[2:])], sys.stdout)
