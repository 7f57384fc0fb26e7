"""Measures shardwell.Loader for jobs that are too large to run, with random owners in place of mounts.

It prints how the trade changes the order of shards, and how long the ranks take to agree. Each rank is a thread with
its own connection to a real TCPStore, so one core does the work of all.
"""

import concurrent.futures
import random
import resource
import statistics
import threading
import time
from unittest import mock

import shardwell
import torch.distributed as dist
import webdataset as wds
from shardwell import _placement, _ranks

CLASSES = 100


def mixing(count: int, ranks_per_node: int, shards: int) -> None:
    """Print the effects of two epochs, for shards that are sorted by class."""
    rng = random.Random(0)
    nodes = [str(node) for node in range(count) for _ in range(ranks_per_node)]
    owners = [[rng.choice(nodes)] for _ in range(shards)]
    orders = [rng.sample(range(shards), shards) for _ in range(2)]
    for name, known in (("local=False", [[]] * shards), ("local=True", owners)):
        epochs = [_placement.place(order, nodes, known, _placement.window_for(nodes)) for order in orders]
        first, second = ({shard: nodes[rank] for rank, mine in enumerate(e) for shard in mine} for e in epochs)
        before = {shard: position // len(nodes) for position, shard in enumerate(orders[0])}
        moves = [abs(place - before[shard]) for mine in epochs[0] for place, shard in enumerate(mine)]
        classes = [len({shard * CLASSES // shards for shard in step}) for step in zip(*epochs[0], strict=False)]
        print(
            f"{count} nodes of {ranks_per_node} ranks, {shards} shards, {name}:",
            f"{statistics.mean(first[shard] in owners[shard] for shard in first):.1%} at their owner,",
            f"{statistics.mean(first[shard] == second[shard] for shard in first):.1%} on the same node again,",
            f"moved by {statistics.mean(moves):.1f} places on average and {max(moves)} at most,",
            f"{statistics.mean(classes):.1f} classes at a time",
        )


def start(ranks: int, shards: int) -> None:
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files, files))
    ranks = min(ranks, (files - 100) // 16 * 8)  # each connection has two ends, and each node eight ranks
    server = dist.TCPStore("127.0.0.1", 0, is_master=True, wait_for_workers=False)
    urls = [f"/data/{shard:06}.tar" for shard in range(shards)]
    dataset = shardwell.prefetch(wds.WebDataset(urls, shardshuffle=False), shuffle=True)
    loaders = [shardwell.Loader(dataset) for _ in range(ranks)]
    for rank, loader in enumerate(loaders):
        loader._connection = _ranks.Ranks(rank, ranks, dist.TCPStore("127.0.0.1", server.port))
    this = threading.local()
    barrier = threading.Barrier(ranks)

    def run(rank: int) -> tuple[float, float]:
        this.node = str(rank // 8)
        barrier.wait()
        began = time.monotonic()
        loaders[rank]._begin()
        return began, time.monotonic()

    with (
        mock.patch.object(_placement, "node_of", lambda url: this.node),
        mock.patch.object(_placement, "owners_of", lambda urls: [[str(hash(url) % (ranks // 8))] for url in urls]),
        concurrent.futures.ThreadPoolExecutor(ranks) as pool,
    ):
        began, ended = zip(*pool.map(run, range(ranks)), strict=True)
    print(f"{ranks} ranks, {shards} shards: an epoch starts in {max(ended) - min(began):.1f} s")


if __name__ == "__main__":
    mixing(8, 8, 10_000)
    mixing(64, 1, 10_000)
    mixing(1250, 8, 100_000)
    start(10_000, 100_000)
