"""Decide which rank reads which shard, so that most shards are read on the node that caches them."""

import collections
import concurrent.futures
import itertools
import os
import random
from collections.abc import Sequence

from . import _path

_NODE = "user.shardwell.node"
_OWNERS = "user.shardwell.owners"
_LOOKUP_THREADS = 16  # a name that the mount has not seen costs a request to the origin

# A node owns a random number of a window's shards. With n places in the window, it gets about 0.4 / sqrt(n) of its
# shards from other nodes. A window is therefore longer if the nodes have few ranks.
_WINDOW_PER_RANK = 8
_WINDOW_PER_NODE = 48


def _attribute(url: str, name: str) -> str:
    try:
        return os.getxattr(_path(url) or "", name).decode()
    except OSError, AttributeError, ValueError:
        return ""  # not on a mount, or missing, which the reader will report


def node_of(url: str) -> str:
    """Return a name for the node through which this process reads a file, or "" outside a mount."""
    return _attribute(url, _NODE)


def owners_of(urls: Sequence[str]) -> list[list[str]]:
    """Return the nodes that cache each file, one for each zone. A striped file has none."""
    with concurrent.futures.ThreadPoolExecutor(_LOOKUP_THREADS) as pool:
        return list(pool.map(lambda url: _attribute(url, _OWNERS).split(), urls))


def window_for(nodes: Sequence[str]) -> int:
    """Return how many shards of each rank form a window. nodes has the node of each rank."""
    return max(_WINDOW_PER_RANK, _WINDOW_PER_NODE * len(set(nodes)) // len(nodes))


def place(order: Sequence[int], nodes: Sequence[str], owners: Sequence[Sequence[str]], window: int) -> list[list[int]]:
    """Return the shards of each rank. nodes has the node of each rank, and owners the owners of each shard.

    Without owners, rank r gets order[r::ranks]. The ranks trade from there, within windows of at least `window` shards
    of each rank, and fewer than twice as many. Each rank keeps its number of shards.
    """
    ranks = len(nodes)
    rounds = -(-len(order) // ranks)
    windows = max(1, rounds // window)
    bounds = [min(len(order), rounds * i // windows * ranks) for i in range(windows + 1)]
    result: list[int] = []
    for start, stop in itertools.pairwise(bounds):
        readers = [nodes[position % ranks] for position in range(start, stop)]
        result += trade(order[start:stop], readers, [owners[shard] for shard in order[start:stop]])
    return [result[rank::ranks] for rank in range(ranks)]


def trade[T](shards: Sequence[T], readers: Sequence[str], owners: Sequence[Sequence[str]]) -> list[T]:
    """Permute one window. For each position, readers has the node that reads it, and owners those of its shard."""
    places = collections.defaultdict(list)
    for position, node in enumerate(readers):
        places[node].append(position)

    owned: dict[str, list[int]] = {node: [] for node in places}
    surplus = []
    for position, names in enumerate(owners):
        in_job = [node for node in names if node in places]
        if in_job:
            emptiest = max(in_job, key=lambda node: len(places[node]) - len(owned[node]))
            owned[emptiest].append(position)
        else:
            surplus.append(position)

    # An owner also downloads the shards that it gives away. They are spread over the window, or else its link would
    # have to carry all of them at the end.
    phases = random.Random(0)
    sources: dict[int, int] = {}  # the old position, by the new one
    free = []
    for node, positions in places.items():
        count = min(len(positions), len(owned[node]))
        kept, given_away = _choose_evenly(owned[node], count, phases)
        filled, unfilled = _choose_evenly(positions, count, phases)
        sources.update(zip(filled, kept, strict=True))
        surplus += given_away
        free += unfilled
    sources.update(zip(sorted(free), sorted(surplus), strict=True))
    return [shards[sources[position]] for position in range(len(shards))]


def _choose_evenly(items: list[int], count: int, phases: random.Random) -> tuple[list[int], list[int]]:
    """Return count items at even distances, and the others."""
    chosen: list[int] = []
    others: list[int] = []
    credit = phases.randrange(len(items)) if items else 0
    for item in items:
        credit += count
        if credit >= len(items):
            credit -= len(items)
            chosen.append(item)
        else:
            others.append(item)
    return chosen, others
