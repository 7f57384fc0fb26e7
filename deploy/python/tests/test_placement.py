"""Ranks trade shards within windows, so that most are read at their owners."""

import collections
import random
import unittest

from shardwell import _placement


def cluster(rng, nodes, ranks_per_node, shards, zones=1, absent=0):
    """Return the node of each rank and the owners of each shard. The job does not run on the absent nodes."""
    names = [f"n{i}" for i in range(nodes + absent)]
    owners = [[rng.choice(names[zone::zones]) for zone in range(zones)] for _ in range(shards)]
    return [name for name in names[:nodes] for _ in range(ranks_per_node)], owners


def local_share(lists, nodes, owners):
    return sum(nodes[rank] in owners[shard] for rank, mine in enumerate(lists) for shard in mine) / len(owners)


class Placement(unittest.TestCase):
    def test_ranks_only_trade_within_windows(self):
        for seed in range(300):
            rng = random.Random(seed)
            count = rng.randint(0, 300)
            nodes, owners = cluster(rng, rng.randint(2, 5), rng.randint(1, 4), count, rng.randint(1, 2), seed % 3)
            owners = [[] if rng.random() < 0.1 else names for names in owners]
            order = rng.sample(range(count), count)
            window = rng.randint(1, 9)
            lists = _placement.place(order, nodes, owners, window)
            with self.subTest(seed=seed):
                self.assertCountEqual(sum(lists, []), order)
                self.assertEqual(
                    [len(mine) for mine in lists], [len(order[r :: len(nodes)]) for r in range(len(nodes))]
                )
                for mine in lists:
                    for place, shard in enumerate(mine):
                        self.assertLess(abs(order.index(shard) // len(nodes) - place), 2 * window)

    def test_nothing_is_traded_without_owners(self):
        self.assertEqual(_placement.place([4, 0, 3, 1, 2], ["a", "b"], [[]] * 5, 8), [[4, 3, 2], [0, 1]])

    def test_most_shards_are_read_at_their_owners(self):
        for count, ranks_per_node, per_rank, zones in [(4, 8, 8, 1), (1250, 8, 10, 1), (50, 1, 200, 1), (40, 2, 30, 2)]:
            shards = count * ranks_per_node * per_rank
            nodes, owners = cluster(random.Random(0), count, ranks_per_node, shards, zones)
            lists = _placement.place(range(shards), nodes, owners, _placement.window_for(nodes))
            self.assertGreater(local_share(lists, nodes, owners), 0.9, (count, ranks_per_node))

    def test_an_owner_gives_shards_away_evenly(self):
        nodes = ["a"] * 8 + ["b"] * 8
        owners = [["b" if shard % 8 < 3 else "a"] for shard in range(128)]
        lists = _placement.place(range(128), nodes, owners, 8)
        foreign = collections.Counter(i for mine in lists[8:] for i, shard in enumerate(mine) if owners[shard] == ["a"])
        self.assertEqual(foreign, dict.fromkeys(range(8), 2))

    def test_plain_files_have_no_owners(self):
        self.assertEqual(_placement.owners_of([__file__, "/missing", "pipe:cat x", "a\0b"]), [[]] * 4)
        self.assertEqual(_placement.node_of(__file__), "")
