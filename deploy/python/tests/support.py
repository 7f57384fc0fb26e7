"""Shards and simulated jobs for the loader's tests. Requires torch and webdataset."""

import concurrent.futures
import datetime
import io
import os
import tarfile
import tempfile
import threading
import unittest
from unittest import mock

import shardwell

try:
    import torch
    import webdataset as wds
except ModuleNotFoundError as err:
    if os.environ.get("NO_SHARDWELL_SKIPS"):
        raise
    raise unittest.SkipTest(f"{err}; install the package with its 'test' extra") from err

from shardwell import _ranks


def write_shards(test, sizes):
    """Return the URLs of shards with the given numbers of samples, and all keys. A key is SHARD-POSITION."""
    directory = test.enterContext(tempfile.TemporaryDirectory())
    urls = [f"{directory}/train-{shard:04}.tar" for shard in range(len(sizes))]
    keys = [[f"{shard}-{position}" for position in range(size)] for shard, size in enumerate(sizes)]
    for url, names in zip(urls, keys, strict=True):
        write_shard(url, names)
    return urls, sum(keys, [])


def write_shard(url, keys):
    with tarfile.open(url, "w", format=tarfile.USTAR_FORMAT) as tar:
        for key in keys:
            member = tarfile.TarInfo(key + ".txt")
            member.size = len(key)
            tar.addfile(member, io.BytesIO(key.encode()))


def shards(urls, **options):
    return wds.WebDataset(urls, **{"shardshuffle": False, "empty_check": False} | options)


class HoldingOut(wds.WebDataset):
    """Filters in its own __iter__, counts its passes, and has an attribute that cannot be pickled."""

    passes = 0

    def __iter__(self):
        self.passes += 1
        self.lock = threading.Lock()
        return (key for key in super().__iter__() if is_kept({"__key__": key}))

    def __getstate__(self):
        return vars(self) | {"lock": None}


def key_of(sample):
    return sample["__key__"]


def is_kept(sample):
    return not sample["__key__"].endswith(("1", "4"))


def tokens_of(sample):
    key = sample["__key__"]
    return [f"{key}/{i}" for i in range(sum(key.encode()) % 9)]


def pack(documents, held):
    for tokens in documents:
        held += tokens
        while len(held) >= 5:
            sequence = held[:5]
            del held[:5]
            yield sequence
    while held:
        sequence = held[:5]
        del held[:5]
        yield sequence


def every(keys):
    return keys


def kept(keys):
    return [key for key in keys if is_kept({"__key__": key})]


def all_tokens(keys):
    return [token for key in keys for token in tokens_of({"__key__": key})]


# Each has a function that adds the stages, and one that returns the values of an epoch.
PIPELINES = {
    "plain": (lambda d: d.map(key_of), every),
    "shuffled": (lambda d: d.shuffle(20, initial=5).decode().map(key_of), every),
    "filtered": (lambda d: d.decode().select(is_kept).shuffle(9).map(key_of).compose(wds.detshuffle(4)), kept),
    "batched": (lambda d: d.shuffle(7).select(is_kept).map(key_of).listed(3), kept),
    "packed": (lambda d: d.shuffle(7).map(tokens_of).compose(shardwell.stage(pack)), all_tokens),
}


def flatten(value):
    return [leaf for item in value for leaf in flatten(item)] if isinstance(value, list) else [value]


def record_opens(test):
    """Return a list that receives the URL of each shard that this process opens."""
    opened = []
    original = wds.cache.StreamingOpen.__call__

    def call(self, urls):
        for entry in original(self, urls):
            opened.append(entry["url"])
            with entry["stream"]:
                yield entry

    test.enterContext(mock.patch.object(wds.cache.StreamingOpen, "__call__", call))
    return opened


class Group:
    """Stands for a process group."""

    def __init__(self, rank, size):
        self.rank = lambda: rank
        self.size = lambda: size


class ThreadRanks(_ranks.Ranks):
    def broadcast(self, value, source):
        return self.decide("broadcast", value, lambda values: [values[source]] * len(values))


this_thread = threading.local()


def run_ranks(size, function):
    """Call function(rank) in a thread for each rank of a job, and return the results."""
    store = torch.distributed.HashStore()
    store.set_timeout(datetime.timedelta(seconds=60))  # for which the other ranks wait if one fails

    def run(rank):
        this_thread.rank = rank
        return function(rank)

    with (
        mock.patch.object(_ranks.Ranks, "connect", lambda: ThreadRanks(this_thread.rank, size, store)),
        concurrent.futures.ThreadPoolExecutor(size) as pool,
    ):
        futures = [pool.submit(run, rank) for rank in range(size)]
        for future in concurrent.futures.as_completed(futures):
            future.result()
        return [future.result() for future in futures]
