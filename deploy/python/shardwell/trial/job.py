"""The load of a synchronous training job.

As in PyTorch's DataLoader, each rank has worker processes, takes batches from them in turn, and lets each work two
batches ahead. A step sleeps in place of the accelerator and ends at a barrier, so one rank's stall stalls all.
"""

import collections
import contextlib
import heapq
import math
import multiprocessing
import os
import random
import signal
import time
from collections.abc import Callable, Iterable, Iterator
from multiprocessing.connection import Connection
from typing import NoReturn

from .. import _placement
from . import File, Record, Stream, TrialError
from .group import Group
from .stores import Directory, Store

STEP_SECONDS = 0.1
BATCHES_AHEAD = 2
STALL_SECONDS = 120  # a worker that is silent for longer has failed
SIMILAR_LENGTH = 1.1  # a ratio
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def length_of(stream: Stream) -> int:
    return sum(length for _, _, length in stream)


def cut(stream: Stream, start: int, end: int) -> Stream:
    """Return the parts that hold the bytes from start to end of a stream."""
    parts = []
    for name, offset, length in stream:
        first = max(start, 0)
        last = min(end, length)
        if first < last:
            parts.append((name, offset + first, last - first))
        start -= length
        end -= length
    return parts


def deal(files: Iterable[File], count: int, want_bytes: int) -> list[Stream]:
    """Distribute whole files over count streams, until each has want_bytes or no file is left."""
    streams: list[Stream] = [[] for _ in range(count)]
    shortest = [(0, index) for index in range(count)]
    for name, size in files:
        length, index = shortest[0]
        if length >= want_bytes:
            break
        streams[index].append((name, 0, size))
        heapq.heapreplace(shortest, (length + size, index))
    return streams


def reshuffle(streams: list[Stream], seed: str) -> list[Stream]:
    """Redistribute the files of all streams, as a global shuffle does. Each part must start at offset 0."""
    shuffle = random.Random(seed).shuffle
    files = [(name, length) for stream in streams for name, _, length in stream]
    shuffle(files)
    files.sort(key=lambda file: -file[1])  # dealing the largest first gives the streams similar lengths
    dealt = deal(files, len(streams), sum(map(length_of, streams)))
    for stream in dealt:
        shuffle(stream)
    shuffle(dealt)
    return dealt


def trade(group: Group, mount: Directory, streams: list[Stream]) -> list[list[Stream]]:
    """Take this rank's streams, and return those of each rank after they have traded files as shardwell.Loader does.

    Only files of about the same length are traded, so that the streams keep their lengths.
    """
    paths = [os.path.join(mount.path, name) for stream in streams for name, _, _ in stream]
    node = _placement.node_of(paths[0]) if paths else ""
    copies = [list(stream) for stream in streams]
    report = {"rank": group.rank, "node": node, "streams": copies, "owners": _placement.owners_of(paths)}
    traded: list[list[Stream]] = group.agree(report, trade_within_windows)
    return traded


def trade_within_windows(reports: list[Record]) -> list[list[Stream]]:
    """Return the streams of each rank, from the reports that trade has made."""
    reports = sorted(reports, key=lambda report: report["rank"])
    window = _placement.window_for([report["node"] for report in reports])
    windows = collections.defaultdict(list)
    for report in reports:
        owners = iter(report["owners"])
        count = len(report["streams"])
        for stream in report["streams"]:
            windows_in_stream = max(1, len(stream) * count // window)
            for index, (_, _, length) in enumerate(stream):
                key = index * windows_in_stream // len(stream), round(math.log(max(1, length), SIMILAR_LENGTH))
                windows[key].append((index, stream, report["node"], next(owners)))
    for places in windows.values():
        indexes, streams, nodes, owners_of_files = zip(*sorted(places, key=lambda place: place[0]), strict=True)
        parts = [stream[index] for index, stream in zip(indexes, streams, strict=True)]
        for index, stream, part in zip(indexes, streams, _placement.trade(parts, nodes, owners_of_files), strict=True):
            stream[index] = part
    return [report["streams"] for report in reports]


class Worker:
    """A process that reads one stream as far as it is asked to."""

    def __init__(self, store: Store, stream: Stream) -> None:
        self.pipe, other_end = multiprocessing.Pipe()
        self.pid = os.fork()
        if self.pid == 0:
            try:
                self.pipe.close()
                self._serve(other_end, store.read_stream(stream))
            finally:
                os._exit(0)
        other_end.close()

    @staticmethod
    def _serve(pipe: Connection, blocks: Iterator[int]) -> NoReturn:
        done = 0
        while True:
            position, deadline = pipe.recv()
            try:
                while done < position and time.monotonic() < deadline:
                    done += next(blocks)
                pipe.send(done)
            except Exception as err:
                pipe.send(str(err))

    def request(self, position: int, deadline: float = math.inf) -> None:
        self.pipe.send((position, deadline))

    def result(self) -> int:
        """Wait for the oldest request, and return the bytes read since the start."""
        if not self.pipe.poll(STALL_SECONDS):
            raise TrialError(f"a read has stalled for {STALL_SECONDS} s; run `shardwell doctor` on this node")
        reply: int | str = self.pipe.recv()
        if isinstance(reply, str):
            raise TrialError(f"a read failed: {reply}")
        return reply


@contextlib.contextmanager
def started(group: Group, store: Store, streams: list[Stream]) -> Iterator[list[Worker]]:
    """Yield a worker for each stream, once all ranks have theirs."""
    store.disconnect()
    workers = []
    try:
        # Workers inherit this mask, so that only the rank handles Ctrl-C.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
        try:
            for stream in streams:
                workers.append(Worker(store, stream))
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        group.barrier()
        yield workers
    finally:
        for worker in workers:
            os.kill(worker.pid, signal.SIGKILL)
            worker.pipe.close()
    for worker in workers:  # not after a failure, because a read of a stalled mount can outlast the signal
        os.waitpid(worker.pid, 0)


def epoch(
    group: Group,
    store: Store,
    streams: list[Stream],
    batches: int,
    on_step: Callable[[int], None],
    limit_seconds: float = math.inf,
) -> tuple[list[float], int]:
    """Read each stream in that many batches, one batch per step, and call on_step(step) before each barrier.

    Return the seconds that each step took, and the bytes that this rank consumed. All ranks stop early, at the
    same step, after limit_seconds.
    """
    lengths = [length_of(stream) for stream in streams]
    consumed = [0] * len(streams)
    durations = []
    with started(group, store, streams) as workers:

        def request(step: int) -> None:
            batch, index = divmod(step, len(workers))
            if batch < batches:
                workers[index].request(lengths[index] * (batch + 1) // batches)

        last = time.monotonic()
        deadline = last + limit_seconds
        ahead = BATCHES_AHEAD * len(workers)
        for step in range(ahead):
            request(step)
        for step in range(batches * len(workers)):
            index = step % len(workers)
            consumed[index] = workers[index].result()
            computed = time.monotonic() + STEP_SECONDS
            request(step + ahead)
            time.sleep(max(0, computed - time.monotonic()))
            on_step(step)
            late = group.on_first(lambda: time.monotonic() > deadline)
            now = time.monotonic()
            durations.append(now - last)
            last = now
            if late:
                break
    return durations, sum(consumed)


def utilization(durations: list[float]) -> float:
    """Return compute time over wall time, which MLPerf Storage calls accelerator utilization."""
    return len(durations) * STEP_SECONDS / sum(durations)


def read(group: Group, store: Store, streams: list[Stream], limit_seconds: float) -> tuple[float, int]:
    """Read the streams without pauses for at most limit_seconds. Return this rank's seconds and bytes."""
    with started(group, store, streams) as workers:
        start = time.monotonic()
        deadline = start + limit_seconds
        for worker, stream in zip(workers, streams, strict=True):
            worker.request(length_of(stream), deadline)
        for worker in workers:
            worker.pipe.poll(max(0, deadline - time.monotonic()))
        done = sum(worker.result() for worker in workers)
        return time.monotonic() - start, done
