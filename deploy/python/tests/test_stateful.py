"""With StatefulDataLoader, a job resumes exactly if it has the same ranks and workers, and otherwise raises."""

import collections
import itertools
import logging
import os
import pickle
import random
import unittest
from unittest import mock

import shardwell

from . import support
from .support import PIPELINES, flatten, key_of, shards, torch, wds, write_shards

try:
    from torchdata.stateful_dataloader import StatefulDataLoader
except ModuleNotFoundError as err:
    if os.environ.get("NO_SHARDWELL_SKIPS"):
        raise
    raise unittest.SkipTest(f"{err}; install the package with its 'test' extra") from err


def as_rank(rank, ranks):
    return mock.patch.dict(os.environ, RANK=str(rank), WORLD_SIZE=str(ranks))


def new_loader(dataset, workers=0, batch_size=3, **options):
    context = "fork" if workers else None
    return StatefulDataLoader(
        dataset, batch_size, num_workers=workers, collate_fn=flatten, multiprocessing_context=context, **options
    )


def run(loader, state=None, steps=None):
    """Return the values of some steps, and the state after them."""
    if state is not None:
        loader.load_state_dict(pickle.loads(state))
    values = flatten(list(itertools.islice(loader, steps)))
    return values, pickle.dumps(loader.state_dict())


def swap_pairs(samples):
    for pair in itertools.batched(samples, 2, strict=False):
        yield from reversed(pair)


def shuffle_without_seed(samples):
    for group in itertools.batched(samples, 20, strict=False):
        yield from random.SystemRandom().sample(group, len(group))


class Wrapper(torch.utils.data.IterableDataset):
    def __init__(self, dataset):
        self.dataset = dataset

    def __iter__(self):
        for value in self.dataset:  # noqa: UP028 (hides the state of the iterator)
            yield value


class Stateful(unittest.TestCase):
    def setUp(self):
        self.urls, self.keys = write_shards(self, [9, 30, 1, 12, 0, 25, 7, 14])
        self.enterContext(mock.patch.object(logging.getLogger("torchdata"), "level", logging.ERROR))

    def guide(self, epoch=0, **options):
        dataset = shardwell.prefetch(shards(self.urls, **options).shuffle(20).map(key_of), shuffle=True)
        dataset.set_epoch(epoch)
        return dataset

    def interrupted(self, make_loader, stops):
        """Return the values of a pass that is restarted after each of some numbers of steps."""
        values, state = [], None
        for steps in stops:
            more, state = run(make_loader(), state, steps)
            values += more
            if not more or pickle.loads(state)["_iterator_finished"]:
                return values
        return values + run(make_loader(), state)[0]

    def test_histories(self):
        pipelines = PIPELINES | {"unknown": (lambda d: d.shuffle(9).compose(swap_pairs).map(key_of), support.every)}
        for seed, (name, (add_stages, values_of)) in enumerate(list(pipelines.items()) * 8):
            rng = random.Random(seed)
            workers = 2 if seed < len(pipelines) else 0
            shuffle = rng.random() < 0.5
            shardshuffle = rng.choice([False, 4]) if name != "unknown" else False
            ranks = 1 if workers else rng.randint(1, 3)

            def make_loader():
                dataset = shardwell.prefetch(add_stages(shards(self.urls, shardshuffle=shardshuffle)), shuffle=shuffle)
                return new_loader(dataset, workers, snapshot_every_n_steps=4)

            with self.subTest(seed=seed, pipeline=name):
                values = []
                for rank in range(ranks):
                    with as_rank(rank, ranks):
                        values += self.interrupted(make_loader, [rng.randint(1, 9) for _ in range(3)])
                self.assertCountEqual(values, values_of(self.keys))

    def test_seeded_pipeline_keeps_its_order(self):
        def pipeline():
            dataset = shards(self.urls, shardshuffle=3, seed=5).select(support.is_kept).shuffle(9, seed=1)
            return dataset.compose(wds.detshuffle(6, seed=2)).map(key_of).listed(2)

        values = self.interrupted(lambda: new_loader(shardwell.prefetch(pipeline())), [2, 5])
        self.assertEqual(values, flatten(list(pipeline())))

    def test_passes_differ_without_set_epoch(self):
        for shuffle in (False, True):
            dataset = shardwell.prefetch(shards(self.urls).shuffle(20).map(key_of), shuffle=shuffle)
            for options in ({}, {"workers": 1}, {"workers": 1, "persistent_workers": True}):
                loader = new_loader(dataset, **options)
                self.assertNotEqual(list(loader), list(loader))

    def test_subclass(self):
        def dataset():
            return shardwell.prefetch(support.HoldingOut(self.urls, shardshuffle=False).shuffle(9).map(key_of))

        self.assertCountEqual(self.interrupted(lambda: new_loader(dataset()), [4]), support.kept(self.keys))
        used = dataset()
        list(used)
        self.assertEqual(pickle.loads(pickle.dumps(used)).passes, 1)

    def test_custom_list_of_shards(self):
        class Renamed(wds.SimpleShardList):
            def __iter__(source):
                return ({"url": self.urls[int(url)]} for url in source.urls)

        for source in (Renamed("{0..7}"), lambda: ({"url": url} for url in self.urls)):
            stages = [source, wds.tarfile_to_samples(), wds.shuffle(9), wds.map(key_of)]
            values = self.interrupted(lambda: new_loader(shardwell.prefetch(wds.DataPipeline(stages))), [4])
            self.assertCountEqual(values, self.keys)

    def test_list_of_shards_changes_between_epochs(self):
        dataset = shardwell.prefetch(shards(self.urls[:2]).map(key_of))
        list(dataset)
        dataset.pipeline[0].source.urls = self.urls
        self.assertEqual(list(dataset), self.keys)

    def test_shuffle_with_its_own_generator(self):
        def make_loader():
            dataset = shards(self.urls).shuffle(20, rng=random.Random(os.urandom(8))).map(key_of)
            return new_loader(shardwell.prefetch(dataset), 1, snapshot_every_n_steps=5)

        self.assertCountEqual(self.interrupted(make_loader, [8]), self.keys)

    def test_finished_shards_stay_closed(self):
        opened = support.record_opens(self)
        sizes = collections.Counter(key.split("-")[0] for key in support.kept(self.keys))

        def make_loader():
            return new_loader(shardwell.prefetch(shards(self.urls).select(support.is_kept).shuffle(5).map(key_of)))

        values, state = run(make_loader(), steps=18)
        left = sizes - collections.Counter(key.split("-")[0] for key in values)
        opened.clear()
        run(make_loader(), state)
        self.assertEqual(opened, [url for shard, url in enumerate(self.urls) if left[str(shard)]])
        self.assertLess(len(opened), 5)

    def test_wrapped_dataset(self):
        for workers in (0, 2):
            values = self.interrupted(lambda: new_loader(Wrapper(self.guide(epoch=3)), workers), [7])
            self.assertCountEqual(values, self.keys)

    def test_next_epoch(self):
        """It may follow an epoch that has ended or not begun, and no other."""
        for workers, steps, replayed in itertools.product((0, 2), (None, 0, 31), (False, True)):

            def make_loader(epoch):
                dataset = self.guide(epoch).compose(swap_pairs) if replayed else self.guide(epoch)
                return new_loader(dataset, workers, snapshot_every_n_steps=7)

            _, state = run(make_loader(0), steps=steps)
            if steps:
                with self.assertRaisesRegex(ValueError, "from epoch 0"):
                    run(make_loader(1), state)
            else:
                self.assertCountEqual(run(make_loader(1), state)[0], self.keys)

    def test_state_with_only_a_count(self):
        """Such a state comes from a dataset that has none of its own."""
        for workers in (0, 2):
            values, state = run(new_loader(shards(self.urls).shuffle(9, seed=1).map(key_of), workers), steps=5)
            seeded = shardwell.prefetch(shards(self.urls).shuffle(9, seed=1).map(key_of))
            self.assertCountEqual(values + run(new_loader(seeded, workers), state)[0], self.keys)
            with self.assertRaisesRegex(ValueError, "without a seed"):
                run(new_loader(self.guide(), workers), state)

    def test_errors(self):
        _, state = run(new_loader(self.guide()), steps=2)
        with as_rank(0, 2), self.assertRaisesRegex(ValueError, "rank 0 of 1, not .* rank 0 of 2"):
            run(new_loader(self.guide()), state)
        with self.assertRaisesRegex(ValueError, "from epoch 0"):
            run(new_loader(self.guide(epoch=1)), state)
        with self.assertRaisesRegex(ValueError, "list of shards"):
            run(new_loader(shardwell.prefetch(shards(self.urls[1:]).shuffle(20))), state)

        unseeded = shardwell.prefetch(shards(self.urls).map(key_of).compose(shuffle_without_seed))
        _, state = run(new_loader(unseeded), steps=5)
        with self.assertRaisesRegex(ValueError, "other samples"):
            run(new_loader(unseeded), state)


class Sampler(unittest.TestCase):
    files = [f"/data/{i}.jpg" for i in range(23)]

    def test_order_is_that_of_distributed_sampler(self):
        for ranks, shuffle, drop_last, epoch in itertools.product([1, 4, 30], [False, True], [False, True], [0, 3]):
            for rank in {0, ranks - 1}:
                ours = shardwell.Sampler(self.files, ranks, rank, shuffle, 7, drop_last, paths=self.files)
                theirs = torch.utils.data.DistributedSampler(self.files, ranks, rank, shuffle, 7, drop_last)
                ours.set_epoch(epoch)
                theirs.set_epoch(epoch)
                self.assertEqual((len(ours), list(ours)), (len(theirs), list(theirs)))

    def test_plans_run_ahead_of_the_indexes(self):
        planned = {}
        with (
            mock.patch("shardwell._sampler._PLAN_FILES", 5),
            mock.patch.object(shardwell, "_submit", lambda paths, label: planned.update({label: paths})),
        ):
            drawn = []
            for index in shardwell.Sampler(self.files, paths=self.files):
                drawn.append(self.files[index])
                self.assertLessEqual(set(drawn[-6:]), set(flatten(list(planned.values()))))
        self.assertEqual(len(planned), 2)

    def test_resumes_with_the_same_ranks(self):
        def make_loader(ranks, workers):
            return new_loader(self.files, workers, sampler=shardwell.Sampler(self.files, ranks, 0, paths=self.files))

        for workers in (0, 2):
            values, state = run(make_loader(1, workers), steps=3)
            self.assertCountEqual(values + run(make_loader(1, workers), state)[0], self.files)
            with self.assertRaisesRegex(ValueError, "for 1 ranks"):
                run(make_loader(2, workers), state)

    def test_next_epoch(self):
        def make_loader(epoch):
            sampler = shardwell.Sampler(self.files, paths=self.files)
            sampler.set_epoch(epoch)
            self.assertIsInstance(sampler, torch.utils.data.DistributedSampler)
            return new_loader(self.files, sampler=sampler)

        self.assertCountEqual(run(make_loader(1), run(make_loader(0))[1])[0], self.files)
        with self.assertRaisesRegex(ValueError, "epoch 0"):
            run(make_loader(1), run(make_loader(0), steps=7)[1])

    def test_paths(self):
        class Folder(list):
            samples = [(path, 0) for path in self.files]

        self.assertEqual(shardwell.Sampler(Folder(self.files)).paths, self.files)
        with self.assertRaisesRegex(TypeError, "paths"):
            shardwell.Sampler(self.files)
        with self.assertRaisesRegex(ValueError, "23 samples"):
            shardwell.Sampler(self.files, paths=self.files[1:])
