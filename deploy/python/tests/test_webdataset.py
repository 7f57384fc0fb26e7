"""Check sample delivery with real DataLoader workers. Requires torch and webdataset."""

import collections
import itertools
import os
import pathlib
import re
import subprocess
import sys
import tarfile
import tempfile
import unittest
from unittest import mock

import shardwell

try:
    import webdataset as wds
    from torch.utils.data import DataLoader
except ModuleNotFoundError as err:
    if os.environ.get("NO_SHARDWELL_SKIPS"):
        raise
    raise unittest.SkipTest(f"{err}; install the package with its 'test' extra") from err


# Defines what the guide's training program leaves to the reader. The gradient shows whether a batch counts.
MODEL = """
import os, torch

class Model(torch.nn.Linear):
    def forward(self, batch):
        self.keys = batch["__key__"]
        return self.bias.sum()

    def step(self):
        with open(f"{os.path.dirname(__file__)}/trained-{os.environ['RANK']}", "a") as log:
            log.writelines(f"{epoch} {key}\\n" for key in self.keys * int(self.bias.grad))

def build_model():
    return [Model(1, 1)] * 2

def checkpoint_is_due(paths=[None] * 3 + [os.path.dirname(__file__) + "/checkpoint"]):
    return paths and paths.pop(0)

if __name__ == "__main__":
    torch.multiprocessing.set_start_method("fork")  # 24 workers would take long to import torch
"""


def examples(section):
    guide = (pathlib.Path(__file__).resolve().parents[3] / "docs/guides/loading-data.md").read_text()
    return re.findall(r"```python\n(.*?)```", guide.partition(f"\n### {section}\n")[2].partition("\n##")[0], re.S)


def as_rank(rank, ranks):
    return mock.patch.dict(os.environ, RANK=str(rank), WORLD_SIZE=str(ranks))


def keys(samples):
    return [sample["__key__"] for sample in samples]


class WebDataset(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        tmp = tempfile.TemporaryDirectory()
        cls.addClassCleanup(tmp.cleanup)
        cls.dir, cls.keys = tmp.name, []
        for shard in range(1024):
            with tarfile.open(f"{cls.dir}/train-{shard:06}.tar", "w") as tar:
                for sample in range(2):
                    cls.keys.append(f"{shard}-{sample}")
                    tar.addfile(tarfile.TarInfo(cls.keys[-1] + ".txt"))
        cls.urls = cls.dir + "/train-{000000..000024}.tar"

    def dataset(self, shardshuffle=False, **options):
        return wds.WebDataset(self.urls, shardshuffle=shardshuffle, **options)

    def pipeline(self, *stages, seed=None):
        return wds.DataPipeline(wds.SimpleShardList(self.urls, seed), *stages, wds.tarfile_to_samples())

    def test_guide_trains_on_each_sample_once(self):
        (snippet,) = examples("Use the loader")
        script = pathlib.Path(self.dir, "train.py")
        script.write_text(MODEL + snippet.replace("/data/", self.dir + "/"))
        torchrun = [sys.executable, "-m", "torch.distributed.run", "--standalone", "--local-addr=127.0.0.1"]
        variables = {"PYTHONPATH": os.path.dirname(*shardwell.__path__), "GLOO_SOCKET_IFNAME": "lo"}
        subprocess.run([*torchrun, "--nproc-per-node=3", script], env=os.environ | variables, check=True)
        seen = [line for log in pathlib.Path(self.dir).glob("trained-*") for line in log.read_text().splitlines()]
        self.assertCountEqual(seen, [f"{epoch} {key}" for epoch in range(2) for key in self.keys])

    def test_guide_packs_each_token_once(self):
        (snippet,) = examples("Write a stage that can be resumed")
        names = {}
        exec(snippet, names)
        dataset = self.dataset().shuffle(9).map(lambda sample: [sample["__key__"]] * 700)
        dataset = shardwell.prefetch(dataset.compose(shardwell.stage(names["pack"])))
        tokens = []
        state = shardwell.Loader(dataset).state_dict()
        while not state["complete"]:
            loader = shardwell.Loader(dataset, None)
            loader.load_state_dict(state)
            for sequence, weigh in itertools.islice(loader, 2):
                tokens += sequence * weigh(1)
            state = loader.state_dict()
        self.assertCountEqual(filter(None, tokens), self.keys[:50] * 700)

    def test_guide_delivers_each_sample_once(self):
        snippets = examples("Use another DataLoader") + examples("Custom pipelines")
        self.assertTrue(snippets)
        for snippet in snippets:
            with self.subTest(snippet):
                script = pathlib.Path(self.dir, "train.py")
                train = 'def train(batch): print(epoch, *batch["__key__"])\n'
                script.write_text(train + snippet.replace("/data/", self.dir + "/"))
                seen = collections.defaultdict(list)
                for rank in range(3):
                    with as_rank(rank, 3), mock.patch.dict(os.environ, PYTHONPATH=os.path.dirname(*shardwell.__path__)):
                        output = subprocess.check_output([sys.executable, "-W", "ignore", script], text=True)
                    for epoch, *batch in map(str.split, output.splitlines()):
                        seen[int(epoch)] += batch
                for epoch in range(2):
                    self.assertCountEqual(seen[epoch], self.keys)

    def test_nodes_keep_their_shards(self):
        def read(epoch, sizes, node, local):
            dataset = shardwell.prefetch(self.dataset(), shuffle="node")
            dataset.set_epoch(epoch)
            place = {"LOCAL_RANK": str(local), "LOCAL_WORLD_SIZE": str(sizes[node])} if max(sizes) > 1 else {}
            with as_rank(sum(sizes[:node]) + local, sum(sizes)), mock.patch.dict(os.environ, place):
                return keys(dataset)

        for sizes in ([1], [1, 1, 1], [2, 2], [3, 1, 2]):
            with self.subTest(sizes):
                everything = []
                for node, size in enumerate(sizes):
                    first, second = ([read(epoch, sizes, node, local) for local in range(size)] for epoch in (0, 1))
                    self.assertCountEqual(sum(first, []), sum(second, []))
                    self.assertNotEqual(first, second)
                    self.assertEqual(set(first[0]) == set(second[0]), size == 1)
                    everything += sum(second, [])
                self.assertCountEqual(everything, self.keys[:50])
        with self.assertRaisesRegex(ValueError, "split_by_node"):
            shardwell.prefetch(self.pipeline(wds.detshuffle(), wds.split_by_node), shuffle="node")
        with self.assertRaisesRegex(ValueError, "must be"):
            shardwell.prefetch(self.dataset(), shuffle="rank")

    def test_set_epoch_reaches_persistent_workers(self):
        seen = [[], []]
        for rank, method in enumerate(["fork", "spawn", "forkserver"]):
            dataset = shardwell.prefetch(self.dataset(), shuffle=True).decode()
            loader = DataLoader(dataset, None, num_workers=1, persistent_workers=True, multiprocessing_context=method)
            # Like a process group, this patch is not inherited by spawned workers.
            with mock.patch.object(wds.utils, "pytorch_worker_info", return_value=(rank, 3, 0, 1)):
                for epoch in range(2):
                    dataset.set_epoch(epoch)
                    seen[epoch] += keys(loader)
        self.assertNotEqual(*seen)
        for got in seen:
            self.assertCountEqual(got, self.keys[:50])

    def test_plan_matches_read_order(self):
        for dataset in (
            self.dataset(10),
            self.dataset(resampled=True).with_epoch(20),
            self.pipeline(wds.split_by_node),
        ):
            with as_rank(1, 2), mock.patch.object(shardwell, "_submit") as submit:
                read = [sample["__url__"] for sample in shardwell.prefetch(dataset)][::2]
            planned, label = submit.call_args.args
            self.assertTrue(read)
            self.assertEqual(([shard["url"] for shard in planned[: len(read)]], label), (read, "1"))

    def test_misuse(self):
        for error, message, dataset in [
            (TypeError, "not str", self.urls),
            (TypeError, "not WebLoader", wds.WebLoader(self.dataset())),
            (ValueError, "already", shardwell.prefetch(self.dataset())),
            (ValueError, "opens shards", wds.DataPipeline(wds.SimpleShardList(self.urls))),
            (ValueError, "without a seed", self.pipeline(wds.shuffle(9), wds.split_by_node, wds.split_by_worker)),
            (ValueError, "without a seed", self.pipeline(wds.split_by_node, seed=True)),
            (ValueError, "exactly one", self.pipeline(wds.split_by_worker)),
            (ValueError, "exactly one", self.pipeline(wds.split_by_node, wds.split_by_node)),
            (ValueError, "fixed list", self.dataset(resampled=True)),
        ]:
            with self.subTest(message), as_rank(0, 2), self.assertRaisesRegex(error, message):
                next(iter(shardwell.prefetch(dataset, shuffle=True)))

    def test_shuffle_is_recognized_without_its_private_name(self):
        dataset = self.pipeline(wds.shuffle(9), wds.split_by_node)
        with mock.patch.dict(vars(wds.filters)), self.assertRaisesRegex(ValueError, "without a seed"):
            vars(wds.filters).pop("_shuffle", None)
            shardwell.prefetch(dataset)

    def test_samples_are_not_shards(self):
        with self.assertRaisesRegex(TypeError, "prefetch"):
            next(iter(self.dataset().compose(shardwell.ahead)))
        with self.assertRaisesRegex(TypeError, "prefetch"):
            shardwell.plan(self.dataset())
