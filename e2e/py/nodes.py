"""Runs each step of a random program in a local directory and on one of several mounts, and compares them.

Usage: nodes.py SEED STEPS DIRECTORY MOUNT...

The mounts show one prefix on different nodes. A step ends with a close, an exit or a kill, and never calls
sync. Half of the steps are checked at once from a random node, and the others by the steps that follow.
"""

import errno
import multiprocessing
import os
import random
import signal
import sys
import traceback
import zlib
from pathlib import Path

NAMES = ["f", "f", "train.log", "model.pt", "a/part", "a/part", "b/part"]
ENDINGS = ["close", "close", "exit", "exec", "SIGKILL", "SIGTERM"]
MODES = {"append": os.O_APPEND, "truncate": os.O_TRUNC, "update": 0}


def content(seed):
    rng = random.Random(seed)
    data = rng.randbytes(1 + rng.randrange(1 << rng.randrange(18)))
    return rng.choice([b"\0" + data, data.hex().encode()])


def in_child(function, *args):
    """Returns the exit code of a process that calls function, or the negated signal."""
    pid = os.fork()
    if pid == 0:
        try:
            function(*args)
            os._exit(0)
        except OSError as e:
            os._exit(e.errno)
        except BaseException:
            traceback.print_exc()
            os._exit(255)
    return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])


def write_and_end(fd, seed, ending):
    os.write(fd, content(seed))
    if ending == "close":
        os.close(fd)
    elif ending == "exec":
        os.execlp("true", "true")
    elif ending != "exit":
        os.kill(os.getpid(), getattr(signal, ending))


def write(path, mode, route, seed, ending):
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | MODES[mode], 0o644)
    if route == "child":
        in_child(write_and_end, fd, seed, ending)
        return
    if route == "stdout":
        os.dup2(fd, 1)
        os.close(fd)
        fd = 1
    write_and_end(fd, seed, ending)


def records(path, count):
    for number in range(count):
        with open(path, "a") as f:
            print("record", number, file=f)


def pool(path, mode, seed):
    """The pool kills its worker, which still has the file open."""
    with multiprocessing.get_context("fork").Pool(1) as workers:
        workers.apply(write, (path, mode, "direct", seed, "exit"))


def make_parent(path):
    path.parent.mkdir(exist_ok=True)


def move_parent(path):
    try:
        path.parent.rename(path.parent.with_name({"a": "b", "b": "a"}[path.parent.name]))
    except FileExistsError:  # POSIX allows either error
        os._exit(errno.ENOTEMPTY)


def describe(path):
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        return None
    return len(data), zlib.crc32(data)


def choose_step(rng, name):
    """Returns a function, its arguments after the path, and whether it kills a writer."""
    mode = rng.choice(list(MODES))
    seed = rng.randrange(1 << 30)
    ending = rng.choice(ENDINGS)
    route = rng.choice(["direct", "direct", "stdout", "child"])
    steps = 6 * [(write, (mode, route, seed, ending), ending.startswith("SIG"))]
    steps += 2 * [(records, (rng.randint(1, 4),), False)] + [(os.unlink, (), False)]
    if not name.endswith(".pt"):  # a worker may also exit before the signal arrives
        steps += [(pool, (mode, seed), True)]
    if "/" in name:
        steps += 2 * [(make_parent, (), False), (move_parent, (), False)]
    return rng.choice(steps)


def run(seed, count, disk, mounts):
    rng = random.Random(seed)
    for root in disk, mounts[0]:
        (root / "a").mkdir()
    for _ in range(count):
        name = rng.choice(NAMES)
        function, args, kills = choose_step(rng, name)
        writer, reader = rng.choices(range(len(mounts)), k=2)
        print("node", writer, function.__name__, name, *args, flush=True)
        got = in_child(function, mounts[writer] / name, *args)
        if not (kills and name.endswith(".pt")):  # --atomic-files: the step must leave no trace
            want = in_child(function, disk / name, *args)
            if got != want:
                sys.exit(f"the step ends with {got}, and on the disk with {want}")
        if rng.random() < 0.5:
            got, want = describe(mounts[reader] / name), describe(disk / name)
            if got != want:
                sys.exit(f"node {reader} reads the size and checksum {got}, and the disk has {want}")


if __name__ == "__main__":
    run(sys.argv[1], int(sys.argv[2]), Path(sys.argv[3]), [Path(mount) for mount in sys.argv[4:]])
