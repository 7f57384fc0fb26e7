"""The rule: each sample is trained on exactly once per epoch, across any restarts, or the loader raises an error."""

import collections
import itertools
import json
import os
import random
import shutil
import tempfile
import unittest
from unittest import mock

import shardwell
from shardwell import _placement

from . import support
from .support import PIPELINES, Group, flatten, key_of, run_ranks, shards, wds, write_shards

EPOCHS = 2


def looking_ahead(steps, count):
    waiting = collections.deque()
    for step in steps:
        waiting.append(step)
        if len(waiting) > count:
            yield waiting.popleft()
    yield from waiting


def train(loader, state, save_at, ahead=0):
    """Train until a step, and save. Return the (epoch, value) pairs, and the state or None after the last epoch."""
    trained = []
    if state is not None:
        loader.load_state_dict(json.loads(json.dumps(state)))
    steps = itertools.count(1)
    for epoch in range(loader.epoch, EPOCHS):
        loader.set_epoch(epoch)
        for batch, weigh in looking_ahead(loader, ahead):
            trained += [(epoch, value) for value in flatten(batch)] * weigh(1)
            if next(steps) == save_at:
                return trained, loader.state_dict()
        if next(steps) == save_at:
            return trained, loader.state_dict()
    return trained, None


class Histories(unittest.TestCase):
    def check_history(self, rng, make_loader, want, workers=(0,), on_restart=lambda trained: None):
        """Restart a job at random steps with random shapes until it ends, and compare what it has trained on."""
        trained = []
        state = None
        while True:
            size = rng.randint(1, 4) if workers == (0,) else 1
            replicas = rng.choice([1, 1, 2]) if workers == (0,) else 1
            save_at = rng.randint(1, 14)
            ahead = rng.choice([0, 0, 1, 3])
            options = {"batch_size": rng.choice([None, 1, 2, 5]), "collate_fn": flatten}
            if count := rng.choice(workers):
                persistent = rng.random() < 0.5
                options |= {"num_workers": count, "persistent_workers": persistent, "multiprocessing_context": "fork"}

            def run(rank):
                group = Group(rank % size, size) if replicas > 1 else None
                return train(make_loader(group=group, **options), state, save_at, ahead)

            results = run_ranks(size * replicas, run) if size * replicas > 1 else [run(0)]
            for rank, (values, _) in enumerate(results):
                self.assertEqual(values, results[rank % size][0], "replicas differ")
            trained += [value for values, _ in results[:size] for value in values]
            state = results[0][1]
            if state is None:
                break
            on_restart(trained)
        self.assertCountEqual(trained, [(epoch, value) for epoch in range(EPOCHS) for value in want])

    def check_shards(self, seed, workers):
        rng = random.Random(seed)
        name = sorted(PIPELINES)[seed % len(PIPELINES)]
        add_stages, values_of = PIPELINES[name]
        urls, keys = write_shards(self, [rng.choice([0, 1, 5, 12, 30]) for _ in range(rng.randint(1, 9))])
        if rng.random() < 0.2:  # a shard that is listed twice counts twice
            urls.append(urls[0])
            keys += [key for key in keys if key.startswith("0-")]
        shuffle = rng.choice([False, True, "node"])
        shardshuffle = rng.choice([False, 3])

        def make_loader(**options):
            dataset = shardwell.prefetch(add_stages(shards(urls, shardshuffle=shardshuffle)), shuffle=shuffle)
            return shardwell.Loader(dataset, seed=seed, **options)

        # The mounts disagree about the owners, and change their minds.
        nodes = random.Random(seed)
        with (
            self.subTest(seed=seed, pipeline=name),
            mock.patch.object(_placement, "_attribute", lambda url, name: nodes.choice("abc")),
        ):
            self.check_history(rng, make_loader, values_of(keys), workers)

    def test_shards_with_any_ranks(self):
        for seed in range(60):
            self.check_shards(seed, workers=(0,))

    def test_shards_with_any_workers(self):
        for seed in range(100, 105):
            self.check_shards(seed, workers=(0, 1, 2, 3))

    def test_files(self):
        for seed in range(30):
            rng = random.Random(seed)
            files = [f"/data/{i}.jpg" for i in range(rng.choice([1, 2, 7, 60]))]
            shuffle = rng.random() < 0.7

            def make_loader(**options):
                sampler = shardwell.Sampler(files, shuffle=shuffle, seed=seed, paths=files)
                return shardwell.Loader(files, sampler=sampler, **options)

            with self.subTest(seed=seed):
                self.check_history(rng, make_loader, files, workers=(0, 2) if seed < 2 else (0,))

    def test_finished_shards_stay_closed(self):
        urls, keys = write_shards(self, [6] * 12)
        opened = support.record_opens(self)
        for save_at in range(1, 12):
            dataset = shardwell.prefetch(shards(urls).shuffle(8).map(key_of), shuffle=True)
            trained, state = train(shardwell.Loader(dataset, 6), None, save_at)
            counts = collections.Counter(int(key.split("-")[0]) for _, key in trained)
            opened.clear()
            loader = shardwell.Loader(dataset, 6)
            loader.load_state_dict(state)
            list(loader)
            self.assertCountEqual(opened, [url for shard, url in enumerate(urls) if counts[shard] < 6])


class Behavior(unittest.TestCase):
    def setUp(self):
        self.urls, self.keys = write_shards(self, [10] * 8)

    def loader(self, urls=None, batch_size=4, **options):
        dataset = shardwell.prefetch(shards(urls or self.urls).shuffle(5).map(key_of), shuffle=True)
        return shardwell.Loader(dataset, batch_size, **options)

    def epoch(self, loader):
        return [key for batch, weigh in loader for key in batch * weigh(1)]

    def saved(self, step=3):
        return train(self.loader(), None, step)

    def test_ranks_take_equal_steps(self):
        urls, keys = write_shards(self, [1, 17])

        def run(rank):
            steps = []
            for batch, weigh in self.loader(urls, 2):
                steps.append((list(batch), weigh(1.5)))
                batch.clear()  # must not reach a later filler
            return steps

        results = run_ranks(3, run)
        self.assertEqual([len(steps) for steps in results], [9, 9, 9])
        self.assertTrue(all(batch for steps in results for batch, _ in steps))
        self.assertCountEqual([key for steps in results for batch, loss in steps if loss == 1.5 for key in batch], keys)
        self.assertEqual({loss for steps in results for _, loss in steps}, {0, 1.5})

    def test_epochs_advance_and_seeds_differ(self):
        loader = self.loader()
        first = self.epoch(loader)
        self.assertEqual(loader.epoch, 1)
        self.assertNotEqual(self.epoch(loader), first)
        loader.dataset.set_epoch(0)
        self.assertEqual(self.epoch(loader), first)
        self.assertNotEqual(self.epoch(self.loader(seed=1)), first)

    def test_each_iteration_is_a_whole_epoch(self):
        loader = self.loader()
        for steps in (3, 20, 20):  # 20 is the last, so the loader does not learn that the epoch has ended
            trained = self.epoch(itertools.islice(loader, steps))
            self.assertEqual(len(set(trained)), 4 * steps)
        self.assertCountEqual(self.epoch(loader), self.keys)
        self.assertEqual(loader.epoch, 4)

    def test_a_peek_uses_nothing_up(self):
        trained, state = self.saved()
        loader = self.loader()
        next(iter(loader))
        loader.state_dict()  # as dcp.load does
        loader.load_state_dict(state)
        peek = iter(loader)
        next(peek)
        self.assertCountEqual([key for _, key in trained] + self.epoch(loader), self.keys)
        with self.assertRaisesRegex(RuntimeError, "replaced"):
            next(peek)

    def test_looking_ahead_into_the_next_epoch(self):
        for ahead, save_at in itertools.product([1, 3, 25], [17, 20, 21]):
            loader = self.loader()
            endless = itertools.chain.from_iterable(itertools.repeat(loader))
            trained = self.epoch(itertools.islice(looking_ahead(endless, ahead), save_at))
            trained += [key for _, key in train(self.loader(), loader.state_dict(), None)[0]]
            self.assertCountEqual(trained, self.keys * EPOCHS, (ahead, save_at))

    def test_other_data_with_the_same_names(self):
        _, state = self.saved()
        with self.assertRaisesRegex(ValueError, "other data"):
            self.loader(write_shards(self, [30] * 8)[0]).load_state_dict(state)
        loader = self.loader()
        loader.dataset.pipeline[0].source.urls.pop()
        with self.assertRaisesRegex(ValueError, "has changed"):
            self.epoch(loader)

    def test_state_after_an_epoch_suits_either_counter(self):
        loader = self.loader()
        self.epoch(loader)
        state = loader.state_dict()
        for epoch, want in [(0, []), (1, self.keys)]:
            loader = self.loader()
            loader.load_state_dict(state)
            loader.set_epoch(epoch)
            self.assertCountEqual(self.epoch(loader), want)

    def test_drop_last(self):
        files = [f"/data/{i}" for i in range(23)]

        def run(rank):
            loader = shardwell.Loader(files, 4, sampler=shardwell.Sampler(files, paths=files), drop_last=True)
            return len(self.epoch(loader)), loader.state_dict()["complete"]

        self.assertEqual(run_ranks(2, run), [(8, True)] * 2)
        self.assertEqual(len(self.epoch(self.loader(batch_size=7, drop_last=True))), 77)

    def test_handler_stops_the_pass(self):
        os.remove(self.urls[2])
        dataset = shardwell.prefetch(shards(self.urls, handler=wds.ignore_and_stop).map(key_of))
        self.assertEqual(list(dataset), self.keys[:20])
        self.assertEqual(self.epoch(shardwell.Loader(dataset)), self.keys[:20])

    def test_state_names_no_mount_point(self):
        trained, state = self.saved()
        elsewhere = self.enterContext(tempfile.TemporaryDirectory())
        loader = self.loader([shutil.copy(url, elsewhere) for url in self.urls])
        loader.load_state_dict(state)
        self.assertCountEqual([key for _, key in trained] + self.epoch(loader), self.keys)

    def test_state_of_format_1(self):
        dataset = shardwell.prefetch(PIPELINES["packed"][0](shards(self.urls)), shuffle=True)
        with open(os.path.join(os.path.dirname(__file__), "loader-state-1.json")) as file:
            saved = json.load(file)
        loader = shardwell.Loader(dataset, None)
        loader.load_state_dict(saved["state"])
        self.assertCountEqual(saved["trained"] + self.epoch(loader), support.all_tokens(self.keys))

    def test_wrong_states(self):
        _, state = self.saved()
        for message, urls, changes in [
            ("other data", self.urls[1:], {}),
            ("damaged", self.urls, {"progress": state["progress"][:-9]}),
            ("two checkpoints", self.urls, {"epoch": 4}),
        ]:
            with self.subTest(message), self.assertRaisesRegex(ValueError, message):
                self.loader(urls).load_state_dict(state | changes)
        with self.assertRaisesRegex(ValueError, "not the state"):
            self.loader().load_state_dict({})

        loader = self.loader()
        loader.load_state_dict(state)
        loader.set_epoch(1)
        with self.assertRaisesRegex(ValueError, "continues with epoch 0"):
            self.epoch(loader)
        loader.load_state_dict({"epoch": 0, "complete": False})  # as from rank 1
        with self.assertRaisesRegex(ValueError, "rank 0 must load"):
            self.epoch(loader)

    def test_rewritten_shard(self):
        for change in (lambda keys: keys[::-1], lambda keys: keys[:1], lambda keys: []):
            self.setUp()
            _, state = self.saved(step=1)
            for shard, url in enumerate(self.urls):
                support.write_shard(url, change([f"{shard}-{i}" for i in range(10)]))
            loader = self.loader()
            with self.assertRaisesRegex(ValueError, "has changed|other data"):
                loader.load_state_dict(state)
                self.epoch(loader)

    def test_every_rank_hears_of_a_disagreement(self):
        _, state = self.saved()

        def load_on_rank_1(rank):
            loader = self.loader()
            if rank == 1:
                loader.load_state_dict(state)
            return self.epoch(loader)

        def set_epoch(rank):
            loader = self.loader()
            loader.set_epoch(rank)
            return self.epoch(loader)

        for message, function in [
            ("seed is 0 on rank 0, but 1", lambda rank: self.epoch(self.loader(seed=rank))),
            ("data is 8 shards", lambda rank: self.epoch(self.loader(self.urls[rank:]))),
            ("epoch is 0 on rank 0, but 1", set_epoch),
            ("rank 0 must load", load_on_rank_1),
            ("same batch_size", lambda rank: self.epoch(self.loader(batch_size=rank + 1, group=Group(0, 1)))),
            ("same steps", lambda rank: self.epoch(self.loader()) if rank else self.loader().state_dict()),
        ]:

            def run(rank):
                with self.assertRaisesRegex((ValueError, RuntimeError), message):
                    function(rank)

            with self.subTest(message):
                run_ranks(2, run)

    def test_loop_that_does_not_weigh(self):
        loader = self.loader()
        for _ in itertools.islice(loader, 2):
            with self.assertRaisesRegex(RuntimeError, "weigh"):
                loader.state_dict()

        def run(rank):
            loader = self.loader(self.urls[:3])
            list(loader)
            with self.assertRaisesRegex(RuntimeError, "weigh"):
                list(loader)

        run_ranks(2, run)

    def test_pipelines_that_cannot_resume(self):
        for message, dataset in [
            ("its class", support.HoldingOut(self.urls, shardshuffle=False)),
            ("with_epoch", shards(self.urls).with_epoch(5)),
            ("resamples", shards(self.urls, resampled=True)),
            ("shardwell.stage", shards(self.urls).compose(lambda samples: samples)),
            ("shuffle before", shards(self.urls).batched(2).shuffle(5)),
            ("shuffle before", shards(self.urls).compose(shardwell.stage(support.pack)).shuffle(5)),
        ]:
            with self.subTest(message), self.assertRaisesRegex(ValueError, message):
                shardwell.Loader(shardwell.prefetch(dataset))
        with self.assertRaisesRegex(TypeError, "prefetch"):
            shardwell.Loader(shards(self.urls))
        with mock.patch.dict(os.environ, WORLD_SIZE="2"), self.assertRaisesRegex(RuntimeError, "init_process_group"):
            self.epoch(self.loader())

    def test_stage_that_holds_an_object(self):
        def hold_object(values, held):
            held.append(random.Random())
            yield from values

        dataset = shardwell.prefetch(shards(self.urls).map(key_of).compose(shardwell.stage(hold_object)))
        with self.assertRaisesRegex(ValueError, "may hold only"):
            train(shardwell.Loader(dataset), None, 1)
