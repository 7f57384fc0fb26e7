"""Synchronous jobs that stop after some steps, over datasets of many times the cache.

job.options is the stepOptions of e2e/bench/proportionsrun.go. Hard links make the datasets large.
"""

import concurrent.futures
import dataclasses
import glob
import io
import itertools
import multiprocessing
import os
import tarfile
import time
import zlib

import torch
import webdataset as wds
from shardwell.trial.job import STEP_SECONDS

import workers  # noqa: F401 (imports what DataLoader needs)
from job import enter_network, rng

BARRIER_SECONDS = 45
RECORD_BYTES = 110_000
FRAGMENT_RECORDS = 600
MEMBER_BYTES = 100_864  # a sample in a shard, with its header and padding
SLICE_SAMPLES = 60
MIXED_STREAMS = 24


def check(data):
    if zlib.crc32(data[4:]) != int.from_bytes(data[:4], "big"):
        raise ValueError("a sample is damaged")
    return len(data)


def generate(root, mib):
    """Write a Lance dataset. Lance does not survive a fork, so each user imports it."""
    import lance
    import pyarrow as pa

    random = rng()
    bodies = [random.bytes(RECORD_BYTES - 4) for _ in range(FRAGMENT_RECORDS)]
    table = pa.table({"data": [zlib.crc32(body).to_bytes(4, "big") + body for body in bodies]})
    first = lance.LanceFragment.create(root, table)
    file = first.files[0]
    fragments = [first]
    for i in range(1, (mib << 20) // (RECORD_BYTES * FRAGMENT_RECORDS)):
        name = f"{random.bytes(16).hex()}.lance"
        os.link(f"{root}/data/{file.path}", f"{root}/data/{name}")
        link = type(file)(name, file.fields, file.column_indices, file.file_major_version, file.file_minor_version)
        fragments.append(dataclasses.replace(first, id=i, files=[link]))
    lance.LanceDataset.commit(root, lance.LanceOperation.Overwrite(table.schema, fragments))


def samples_of(file):
    return (sample["data"] for sample in wds.tariterators.tar_file_iterator(file))


def mix(streams, random):
    while True:
        yield next(streams[random.integers(len(streams))])


class Samples(torch.utils.data.IterableDataset):
    """Yields the sizes of one worker's samples. Each loader is a method."""

    def __init__(self, options, rank):
        self.options = options
        self.rank = rank
        self.root = options["Roots"][rank]

    def __iter__(self):
        per_rank = self.options["Workers"]
        self.worker = self.rank * per_rank + torch.utils.data.get_worker_info().id
        self.workers = per_rank * len(self.options["Roots"])
        self.random = rng([self.options["Seed"], self.worker])
        return map(check, getattr(self, self.options["Loader"])())

    def shards(self):
        shards = sorted(glob.glob(f"{self.root}/*.tar"))
        return list(rng(self.options["Seed"]).permutation(shards))[self.worker :: self.workers]

    def webdataset(self, shards=None):
        for shard in shards or self.shards():
            with open(shard, "rb") as file:
                yield from samples_of(file)

    def open_all(self):
        for file in [open(shard, "rb") for shard in self.shards()]:
            yield from samples_of(file)

    def mixed(self):
        shards = iter(self.shards())
        return mix([self.webdataset(shards) for _ in range(MIXED_STREAMS)], self.random)

    def slices(self):
        for shard in itertools.cycle(self.shards()):
            first = self.random.integers(os.path.getsize(shard) // MEMBER_BYTES - SLICE_SAMPLES)
            with open(shard, "rb") as file:
                file.seek(first * MEMBER_BYTES)
                for _ in range(SLICE_SAMPLES):
                    with tarfile.open(fileobj=io.BytesIO(file.read(MEMBER_BYTES)), mode="r:") as archive:
                        yield archive.extractfile(archive.next()).read()

    def lance(self):
        import lance

        dataset = lance.dataset(self.root, storage_options={"allow_http": "true"})
        order = rng(self.options["Seed"]).permutation(dataset.count_rows())[self.worker :: self.workers]
        for rows in itertools.batched(order, self.options["Batch"]):
            yield from dataset.take(list(rows))["data"].to_pylist()


def summarize(start, ready, step_seconds):
    """Return the figures of a job whose batches were ready at the given times. MLPerf Storage also omits the first."""
    return {
        "FirstBatchSeconds": round(ready[0] - start, 3),
        "Utilization": round((len(ready) - 1) * step_seconds / (ready[-1] - ready[0]), 3),
    }


def run_rank(options, rank, barrier):
    enter_network(options["NetNS"][rank])
    torch.set_num_threads(1)
    samples = Samples(options, rank)
    loader = torch.utils.data.DataLoader(samples, batch_size=options["Batch"], num_workers=options["Workers"])
    barrier.wait()
    start = time.monotonic()
    batches = iter(loader)
    ready = []
    needed = 0
    for _ in range(int(options["Seconds"] / STEP_SECONDS)):
        needed += int(next(batches).sum())
        barrier.wait()
        ready.append(time.monotonic())
        time.sleep(STEP_SECONDS)
    return {**summarize(start, ready, STEP_SECONDS), "NeededBytes": needed * len(options["Roots"])}


def steps(job):
    ranks = len(job.options["Roots"])
    with multiprocessing.Manager() as manager, concurrent.futures.ProcessPoolExecutor(ranks) as pool:
        barrier = manager.Barrier(ranks, timeout=BARRIER_SECONDS)
        results = [pool.submit(run_rank, job.options, rank, barrier) for rank in range(ranks)]
        return [result.result() for result in results][0]


def scan(job):
    """Read the first 64 KiB of each file."""
    needed = 0
    for shard in sorted(glob.glob(f"{job.options['Roots'][0]}/*.tar")):
        with open(shard, "rb") as file:
            needed += len(file.read(64 << 10))
    return {"NeededBytes": needed}
