"""Runs a random multi-process program in a directory and prints the result of each step.

Usage: program.py SEED STEPS DIRECTORY [reference]

Equal seeds give equal output on correct file systems. A controller sends each step to one of its
workers, which fork, inherit descriptors, use threads, handle signals, exit and are killed. The program
avoids only the differences that docs/limitations.md lists; the comments name them.
"""

import ctypes
import errno
import fcntl
import os
import random
import select
import shutil
import signal
import socket
import sys
import threading
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.connection import Connection

PR_SET_CHILD_SUBREAPER = 36
SYS_PIDFD_OPEN = 434
MAX_WORKERS = 5
MAX_DESCRIPTORS = 6
ADDRESS = f"\0program-{os.getpid()}"
DIRECTORIES = ["", "", "a/", "b/"]


def content(seed, size):
    return b"\0" + random.Random(seed).randbytes(size)


def describe(data):
    return len(data), zlib.crc32(data)


class Calls:
    """The steps that a worker can take."""

    def open(self, name, flags):
        fd = os.open(name, flags | os.O_RDWR | os.O_CREAT, 0o644)
        return fd, os.fstat(fd).st_ino

    def redirect(self, name):
        fd, inode = self.open(name, os.O_TRUNC)
        os.dup2(fd, 1)
        os.close(fd)
        return 1, inode

    def close(self, fd):
        if fd == 1:
            null = os.open(os.devnull, os.O_WRONLY)
            os.dup2(null, 1)
            fd = null
        os.close(fd)

    def write(self, fd, seed, size):
        return os.write(fd, content(seed, size))

    def pwrite(self, fd, seed, size, offset):
        return os.pwrite(fd, content(seed, size), offset)

    def print(self, fd, text, times):
        return sum(os.write(fd, text.encode()) for _ in range(times))

    def pread(self, fd):
        return describe(os.pread(fd, 1 << 22, 0))

    def read(self, name):
        with open(name, "rb") as f:
            return describe(f.read())

    def save(self, name, seed, size):
        """Like torch.save, ignores the result of close."""
        fd, _ = self.open(name, os.O_TRUNC)
        self.write(fd, seed, size)
        ctypes.CDLL(None).close(fd)

    def append(self, name, text, times):
        """Like TensorBoard, opens the file for each record."""
        for _ in range(times):
            with open(name, "a") as f:
                f.write(text)

    def in_thread(self, name, *args):
        with ThreadPoolExecutor(1) as pool:
            return pool.submit(getattr(self, name), *args).result()

    def start_close(self, fd):
        threading.Thread(target=os.close, args=[fd]).start()

    def list(self, directory):
        return sorted(os.listdir(directory or "."))

    def rotate(self, name):
        time.sleep(0.02)  # the times of a local disk are coarse
        os.mkdir("runs/" + name)
        self.save(f"runs/{name}/model", name, 100)
        runs = sorted(("runs/" + run for run in os.listdir("runs")), key=os.path.getmtime)
        for run in runs[:-2]:
            shutil.rmtree(run)
        return runs

    dup = staticmethod(os.dup)
    flock = staticmethod(fcntl.flock)
    fsync = staticmethod(os.fsync)
    ftruncate = staticmethod(os.ftruncate)
    lockf = staticmethod(fcntl.lockf)
    mkdir = staticmethod(os.mkdir)
    readlink = staticmethod(os.readlink)
    rename = staticmethod(os.rename)
    rmdir = staticmethod(os.rmdir)
    size = staticmethod(os.path.getsize)
    symlink = staticmethod(os.symlink)
    unlink = staticmethod(os.unlink)


def connect():
    client = socket.socket(socket.AF_UNIX)
    client.connect(ADDRESS)
    connection = Connection(client.detach())
    connection.send(os.getpid())
    return connection


def serve():
    """Runs a worker until the controller ends it."""
    calls = Calls()
    calls.close(1)
    signal.signal(signal.SIGUSR1, lambda *_: None)
    connection = connect()
    while True:
        name, args = connection.recv()
        if name == "exit":
            os._exit(0)
        elif name == "exec":
            os.execlp("true", "true")
        elif name == "fork":
            if os.fork() == 0:
                connection.close()
                connection = connect()
        else:
            try:
                connection.send(getattr(calls, name)(*args))
            except OSError as e:
                same = name == "rename" and e.errno == errno.EEXIST  # POSIX allows either
                connection.send("ENOTEMPTY" if same else errno.errorcode[e.errno])


class Descriptor:
    def __init__(self, kind, inode):
        self.kind = kind  # "data", "log" or "out"
        self.inode = inode
        self.written = False


class Worker:
    def __init__(self, number, connection):
        self.number = number
        self.connection = connection
        self.pid = connection.recv()
        self.pidfd = ctypes.CDLL(None).syscall(SYS_PIDFD_OPEN, self.pid, 0)  # portable builds lack os.pidfd_open
        assert self.pidfd >= 0
        self.descriptors = {}
        self.random = random.Random(number)

    def call(self, name, *args):
        print(self.number, name, *args, end=" ", flush=True)
        self.connection.send(self.random.choice([(name, args), ("in_thread", (name, *args))]))
        if name in ("close", "fsync", "write") and self.random.random() < 0.3:  # a lookup could return EINTR
            time.sleep(self.random.random() / 1000)
            os.kill(self.pid, signal.SIGUSR1)
        result = self.connection.recv()
        opened = name in ("open", "redirect") and not isinstance(result, str)
        print("=", result[0] if opened else result, flush=True)
        return result

    def end(self, how):
        print(self.number, "ends by", how, flush=True)
        if isinstance(how, str):
            self.connection.send((how, ()))
        else:
            os.kill(self.pid, how)
        select.select([self.pidfd], [], [])
        os.close(self.pidfd)
        self.connection.close()


class Controller:
    def __init__(self, seed, is_reference):
        self.random = random.Random(seed)
        self.is_reference = is_reference
        self.workers = []
        self.started = 0
        self.listener = socket.socket(socket.AF_UNIX)
        self.listener.bind(ADDRESS)
        self.listener.listen()

    def accept(self):
        self.started += 1
        return Worker(self.started, Connection(self.listener.accept()[0].detach()))

    def spawn(self):
        if os.fork() == 0:
            try:
                os.closerange(3, 1024)
                serve()
            finally:
                os._exit(1)
        return self.accept()

    def name(self, kind):
        return self.random.choice(DIRECTORIES) + kind + self.random.choice("01")

    def any_name(self):
        return self.name(self.random.choice(["data", "log", "out"]))

    def size(self):
        return self.random.randrange(1 << self.random.randrange(20))

    def holders(self, inode):
        return [(w, fd) for w in self.workers for fd, d in w.descriptors.items() if d.inode == inode]

    def write(self, worker, fd):
        descriptor = worker.descriptors[fd]
        descriptor.written = True
        number = self.random.randrange(1 << 30)
        if descriptor.kind != "data":
            worker.call("print", fd, f"line {number};", self.random.randint(1, 3))
        elif self.random.random() < 0.5:
            worker.call("write", fd, number, self.size())
        else:
            worker.call("pwrite", fd, number, self.size(), self.size())

    def inode(self, name):
        return os.stat(name).st_ino if os.path.isfile(name) else None

    def prepare_removal(self, name):
        """A process can use a deleted file only if it has written to it."""
        for worker, fd in self.holders(self.inode(name)):
            if not worker.descriptors[fd].written:
                self.write(worker, fd)

    def step_open(self, worker):
        if len(worker.descriptors) >= MAX_DESCRIPTORS:
            return
        kind = self.random.choice(["data", "data", "log", "out"])
        name = self.name(kind)
        if kind == "out":
            result = worker.call("redirect", name)
        elif kind == "log":
            result = worker.call("open", name, os.O_APPEND)
        else:
            result = worker.call("open", name, self.random.choice([0, 0, os.O_TRUNC, os.O_EXCL, os.O_SYNC]))
        if not isinstance(result, str):
            worker.descriptors[result[0]] = Descriptor(kind, result[1])
            self.write(worker, result[0])

    def step_descriptor(self, worker):
        if not worker.descriptors:
            return
        fd = self.random.choice(sorted(worker.descriptors))
        descriptor = worker.descriptors[fd]
        action = self.random.choice("write write write pread close close fsync dup ftruncate flock lockf".split())
        lock = self.random.choice([fcntl.LOCK_EX, fcntl.LOCK_EX, fcntl.LOCK_SH, fcntl.LOCK_UN])
        if action == "write":
            self.write(worker, fd)
        elif action == "close":
            worker.call("close", fd)
            del worker.descriptors[fd]
        elif action in ("pread", "fsync"):
            worker.call(action, fd)
        elif action == "flock":
            worker.call("flock", fd, lock | fcntl.LOCK_NB)
        elif action == "lockf":
            flags = lock if lock == fcntl.LOCK_UN else lock | fcntl.LOCK_NB
            worker.call("lockf", fd, flags, 2, self.random.randrange(3))
        elif descriptor.kind == "data" and action == "ftruncate":
            worker.call("ftruncate", fd, self.size())
        elif descriptor.kind != "out" and action == "dup" and len(worker.descriptors) < MAX_DESCRIPTORS:
            worker.descriptors[worker.call("dup", fd)] = Descriptor(descriptor.kind, descriptor.inode)

    def step_fork(self, worker):
        if len(self.workers) >= MAX_WORKERS:
            return
        worker.connection.send(("fork", ()))
        child = self.accept()
        print(worker.number, "forks", child.number)
        child.descriptors = {fd: Descriptor(d.kind, d.inode) for fd, d in worker.descriptors.items()}
        self.workers.append(child)

    def step_end(self, worker):
        how = self.random.choice(["exit", "exec", signal.SIGKILL, signal.SIGTERM])
        self.workers.remove(worker)
        for fd, descriptor in sorted(worker.descriptors.items()):
            if isinstance(how, str) or descriptor.kind != "data":
                continue
            if self.random.random() < 0.5:
                self.write(worker, fd)
                continue
            # A truncation by a killed process lasts only if it is synced or data is written too.
            survivors = self.holders(descriptor.inode)
            if survivors:
                self.write(*self.random.choice(survivors))
            else:
                worker.call("fsync", fd)
        worker.end(how)

    def step_burst(self, _):
        """All holders of a log append to it at once."""
        logs = [d.inode for w in self.workers for _, d in sorted(w.descriptors.items()) if d.kind == "log"]
        if not logs:
            return
        holders = self.holders(self.random.choice(logs))
        for worker, fd in holders:
            worker.descriptors[fd].written = True
            worker.connection.send(("print", (fd, "burst;", 40)))
        print("burst =", [worker.connection.recv() for worker, _ in holders])

    def step_torn_save(self, worker):
        """A checkpoint writer is killed, which must leave no trace."""
        name = self.name("model") + ".pt"
        size = self.size()
        if self.random.random() < 0.5:
            worker.call("save", name, size, self.size())
        victim = self.spawn()
        if not self.is_reference:
            victim.connection.send(("open", (name, os.O_TRUNC)))
            result = victim.connection.recv()
            if not isinstance(result, str):
                victim.connection.send(("write", (result[0], 0, size)))
                victim.connection.recv()
        victim.end(signal.SIGKILL)
        worker.call("read", name)

    def step_part(self, worker):
        """A writer of a new file exits or is killed, perhaps while one of its threads is in close."""
        writer = self.spawn()
        name = f"part{writer.number}"
        how = self.random.choice(["exit", "exec", signal.SIGKILL, signal.SIGTERM])
        closes = self.random.random() < 0.7
        is_log = closes and not isinstance(how, str)  # a kill that ends a failing close abandons other files
        fd, inode = writer.call("open", name, os.O_APPEND if is_log else os.O_TRUNC)
        writer.descriptors[fd] = Descriptor("log" if is_log else "data", inode)
        for _ in range(self.random.randint(1, 3)):
            if self.random.random() < 0.3:
                writer.call("fsync", fd)
            self.write(writer, fd)
        if closes:
            writer.call("start_close", fd)
        writer.end(how)
        worker.call("read", name)

    def step_append(self, worker):
        worker.call("append", self.name("log"), "event;", self.random.randint(1, 3))

    def step_name(self, worker):
        action = self.random.choice("save save read read size list unlink rename rename mkdir mkdir rmdir move".split())
        directory = self.random.choice("ab")
        if action == "save":
            worker.call("save", self.name("data"), self.random.randrange(1 << 30), self.size())
        elif action in ("read", "size"):
            worker.call(action, self.any_name())
        elif action == "list":
            worker.call("list", self.random.choice(DIRECTORIES))
        elif action == "unlink":
            name = self.any_name()
            self.prepare_removal(name)
            worker.call("unlink", name)
        elif action == "rename":
            kind = self.random.choice(["data", "log", "out"])
            source, target = self.name(kind), self.name(kind)
            self.prepare_removal(target)
            worker.call("rename", source, target)
        elif action == "move":
            worker.call("rename", directory, self.random.choice("ab"))
        else:
            worker.call(action, directory)

    def step_link(self, worker):
        name = self.name("link")
        target = self.random.choice([self.name("data"), self.name("link")])
        if self.random.random() < 0.5:
            worker.call("symlink", target, name)
        else:
            worker.call("symlink", target, "new-link")
            worker.call("rename", "new-link", name)
        worker.call(self.random.choice(["readlink", "readlink", "read", "read", "unlink"]), self.name("link"))

    def step_rotate(self, worker):
        worker.call("rotate", f"{self.random.randrange(1 << 30):x}")

    def run(self, count):
        weights = {
            self.step_open: 16, self.step_descriptor: 40, self.step_name: 25, self.step_fork: 7,
            self.step_end: 5, self.step_burst: 3, self.step_torn_save: 2, self.step_rotate: 4,
            self.step_part: 4, self.step_append: 4, self.step_link: 6,
        }
        os.mkdir("runs")
        for _ in range(count):
            while len(self.workers) < 2:
                self.workers.append(self.spawn())
            step = self.random.choices(list(weights), list(weights.values()))[0]
            step(self.random.choice(self.workers))
        while self.workers:
            self.step_end(self.workers[0])


if __name__ == "__main__":
    ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    os.chdir(sys.argv[3])
    Controller(sys.argv[1], is_reference=sys.argv[4:] == ["reference"]).run(int(sys.argv[2]))
