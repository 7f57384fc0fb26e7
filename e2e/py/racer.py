"""Runs random calls on a mount that other nodes share, until a file appears.

Usage: racer.py ROLE MOUNT SEED STOP_FILE

It prints a line of JSON before each call and another after it. A call without the second has an unknown outcome.
"""

import errno
import fcntl
import json
import os
import random
import sys
import time
from collections.abc import Callable
from typing import Any

WIDTH = 12  # of a counter, so that a kill cannot tear one
MIN_NAME_STEPS = 30  # so that each name is created even on a busy machine


def record(call: str, name: str, run: Callable[..., Any], *args: Any) -> Any:
    """Returns the result of run, or the name of its error."""
    os.write(1, json.dumps({"call": call, "name": name, "at": time.monotonic_ns()}).encode() + b"\n")
    try:
        result = run(*args)
    except OSError as error:
        result = errno.errorcode[error.errno or errno.EIO]
    os.write(1, json.dumps({"result": str(result), "at": time.monotonic_ns()}).encode() + b"\n")
    return result


def pause() -> None:
    """Sometimes outlasts the times for which a mount trusts a lease that it has read, or keeps one that is unused."""
    if random.random() < 0.02:
        time.sleep(random.uniform(0.5, 1.5))


def create(name: str) -> None:
    opened = []
    record("open", name, lambda: opened.append(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL)))
    for fd in opened:
        os.write(fd, b"the same on all nodes")
        pause()
        record("close", name, os.close, fd)


def sweep() -> None:
    """Removes files while their listing is open, as rm -r does."""
    with os.scandir() as entries:
        for entry in entries:
            if entry.name.startswith("file"):
                pause()
                record("sweep", entry.name, os.unlink, entry.name)


def names(rng: random.Random, own: str) -> None:
    file = f"file{rng.randrange(2)}"
    directory = f"dir{rng.randrange(2)}"
    match rng.randrange(10):
        case 0 | 1:
            create(file)
        case 2:
            record("remove", file, os.unlink, file)
        case 3:
            record("remove", file, os.rename, file, own)
        case 4 | 5:
            record("make", directory, os.mkdir, directory)
        case 6:
            record("remove", directory, os.rmdir, directory)
        case 7:
            record("remove", directory, os.rename, directory, own)
        case 8:
            record("list", "listing", lambda: " ".join(name for name in os.listdir() if not name.startswith("own")))
        case 9:
            sweep()


def add_one(fd: int) -> int:
    value = int(os.pread(fd, WIDTH, 0) or 0)
    pause()
    os.pwrite(fd, b"%*d" % (WIDTH, value + 1), 0)
    return value


def count_in_locked_file(name: str, lock: Callable[[int, int], Any]) -> int:
    with open(os.open(name, os.O_RDWR | os.O_CREAT), "r+b", buffering=0) as file:
        lock(file.fileno(), fcntl.LOCK_EX)
        value = add_one(file.fileno())
        lock(file.fileno(), fcntl.LOCK_UN)
    return value


def count_after_burst(name: str) -> int:
    """Changes its lock as often as SQLite, so that the mount takes a spare hold."""
    with open(os.open(name, os.O_RDWR | os.O_CREAT), "r+b", buffering=0) as file:
        for _ in range(4):
            fcntl.lockf(file, fcntl.LOCK_SH)
            fcntl.lockf(file, fcntl.LOCK_UN)
        fcntl.lockf(file, fcntl.LOCK_EX)
        return add_one(file.fileno())


def count_in(name: str) -> int:
    with open(os.open(name, os.O_RDWR | os.O_CREAT), "r+b", buffering=0) as file:
        return add_one(file.fileno())


def count_beside_locked_file(name: str) -> int:
    with open(name + ".lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        return count_in(name)


def read_shared(name: str) -> int:
    with open(name, "rb", buffering=0) as file:
        fcntl.flock(file, fcntl.LOCK_SH)
        return int(file.read() or 0)


def locks(rng: random.Random, _own: str) -> None:
    match rng.randrange(5):
        case 0:
            record("add", "flock", count_in_locked_file, "flock", fcntl.flock)
        case 1:
            record("add", "fcntl", count_in_locked_file, "fcntl", fcntl.lockf)
        case 2:
            record("add", "beside", count_beside_locked_file, "beside")
        case 3:
            record("read", "flock", read_shared, "flock")
        case 4:
            record("add", "fcntl", count_after_burst, "fcntl")


def create_lock_file(name: str) -> None:
    while True:
        try:
            os.close(os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL))
            return
        except FileExistsError:
            time.sleep(0.02)


def lock_files(_rng: random.Random, _own: str) -> None:
    if record("lock", "dotted.lock", create_lock_file, "dotted.lock") is None:
        record("add", "dotted", count_in, "dotted")
        record("unlock", "dotted.lock", os.unlink, "dotted.lock")


def append(line: str) -> str:
    with open("log", "a") as log:
        log.write(line + "\n")
    return line


def appends(_rng: random.Random, own: str) -> None:
    record("append", "log", append, own)


def main() -> None:
    role, mount, seed, stop_file = sys.argv[1:]
    step = {"names": names, "locks": locks, "lock-files": lock_files, "appends": appends}[role]
    rng = random.Random(seed)
    random.seed(seed + "pauses")
    os.chdir(mount)
    count = 0
    while not os.path.exists(stop_file) or (role == "names" and count < MIN_NAME_STEPS):
        count += 1
        step(rng, f"own-{seed}-{count}")
        time.sleep(rng.random() * 0.05)


if __name__ == "__main__":
    main()
