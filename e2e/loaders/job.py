"""What the readers have in common."""

import dataclasses
import os

import numpy as np
import xxhash

MIB = 1 << 20


def digest(data):
    """Return the hash and the size of a buffer or an array."""
    if not isinstance(data, (bytes, memoryview)):
        data = np.ascontiguousarray(data).reshape(-1).view(np.uint8)
    return xxhash.xxh3_64_intdigest(data) >> 32, len(data)


def rng(seed=0):
    return np.random.default_rng(seed)


def enter_network(name):
    with open(f"/run/netns/{name}") as namespace:
        os.setns(namespace, os.CLONE_NEWNET)


def write(path, data):
    os.makedirs(os.path.dirname(path), exist_ok=True)
    with open(path, "wb") as f:
        f.write(data)


@dataclasses.dataclass
class Job:
    """One rank's run of a reader."""

    action: str  # the name of the reader's function
    reader: str
    mib: int
    root: str  # a mount or a local copy
    endpoint: str
    netns: str  # "" for that of the server
    rank: int
    ranks: int
    options: dict  # of a workload
    digest: int = 0  # the sum of the hashes of what was read, so that order does not matter
    bytes: int = 0

    def add(self, data):
        self.add_digests([digest(data)])

    def add_digests(self, digests):
        for value, size in digests:
            self.digest += value
            self.bytes += size

    def share(self, items):
        """Return this rank's part of a list."""
        return items[self.rank :: self.ranks]

    def shuffled_share(self, items):
        return self.share([items[i] for i in rng().permutation(len(items))])
