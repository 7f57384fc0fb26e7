"""Orders shards and submits plans as shardwell.Loader does, for readers that are not Python programs.

The argument is JSON: for each rank, its mount and the names of the shards of each worker. The output has the new names.
"""

import itertools
import json
import sys

import shardwell
from shardwell import _placement


def main() -> None:
    ranks = json.loads(sys.argv[1])
    by_rank = [list(itertools.chain(*zip(*rank["Workers"], strict=True))) for rank in ranks]
    names = list(itertools.chain(*zip(*by_rank, strict=True)))
    nodes = [_placement.node_of(f"{rank['Root']}/{names[0]}") for rank in ranks]
    owners = _placement.owners_of([f"{ranks[i % len(ranks)]['Root']}/{name}" for i, name in enumerate(names)])
    lists = _placement.place(range(len(names)), nodes, owners, _placement.window_for(nodes))
    for rank, shards in zip(ranks, lists, strict=True):
        count = len(rank["Workers"])
        rank["Workers"] = [[names[shard] for shard in shards[worker::count]] for worker in range(count)]
        for worker, mine in enumerate(rank["Workers"]):
            shardwell.plan([f"{rank['Root']}/{name}" for name in mine], worker)
    json.dump(ranks, sys.stdout)


if __name__ == "__main__":
    main()
