"""WebDataset integration. Importing this module requires torch and webdataset."""

import functools
import itertools
import os
import random
import sys
from collections.abc import Iterator
from typing import Any

import torch
import webdataset as wds

from . import _ahead, _fingerprint, _label, _path, _stateful, _torchdata, ahead
from ._stages import function, indexes_in, invoke, is_buffer_shuffle, shuffles

_RUNNING_METHODS = ("__iter__", "iterator", "iterator1", "invoke")


def prefetch(dataset: Any, shuffle: bool | str) -> wds.DataPipeline:
    """Implement shardwell.prefetch."""
    if not isinstance(dataset, wds.DataPipeline) or isinstance(dataset, wds.WebLoader):
        raise TypeError(f"shardwell.prefetch needs a wds.WebDataset or wds.DataPipeline, not {type(dataset).__name__}")
    if shuffle not in (False, True, "node"):
        raise ValueError(f'shuffle must be False, True or "node", not {shuffle!r}')
    stages = dataset.pipeline
    if any(s is ahead or isinstance(s, _Shards) for s in stages):
        raise ValueError("the dataset already uses shardwell.prefetch or shardwell.ahead")
    opener = next((i for i, s in enumerate(stages) if _opens_shards(s)), 0)
    if opener == 0:
        raise ValueError("cannot find the stage that opens shards; put shardwell.ahead before it instead")
    shards = _Shards(stages[0], stages[1:opener], shuffle)
    result = dataset.compose()
    result.__class__ = _resumable(result.__class__)
    result.pipeline = [shards, *stages[opener:]]
    result.set_epoch = shards.set_epoch
    return result


@functools.cache
def _resumable(base: Any) -> Any:
    """Return a subclass of base whose iterators have a state, even if stages are added later."""
    if hasattr(base, "state_dict"):
        return base  # it resumes in its own way

    def iterate(self: Any) -> Iterator[Any]:
        return _stateful.iterate(self, functools.partial(base.__iter__, self), sys._getframe(1))

    def reduce(self: Any, protocol: int) -> Any:
        recipe = base.__reduce_ex__(self, protocol)
        is_ours = type(self) is subclass and recipe[1][:1] == (subclass,)  # which pickle cannot find by its name
        return (_new_resumable, (base,), *recipe[2:]) if is_ours else recipe

    runs_plainly = all(getattr(base, name) is getattr(wds.DataPipeline, name) for name in _RUNNING_METHODS)
    methods = {"__iter__": iterate, "__reduce_ex__": reduce, "runs_plainly": runs_plainly}
    subclass = type(base.__name__, (base,), methods)
    return subclass


def _new_resumable(base: Any) -> Any:
    return object.__new__(_resumable(base))


def _opens_shards(stage: object) -> bool:
    return isinstance(stage, (wds.cache.StreamingOpen, wds.cache.FileCache)) or function(stage) in (
        wds.tariterators.tarfile_samples,
        wds.tariterators.url_opener,
    )


def _unseeded(stage: object) -> bool:
    """Report whether stage may order shards differently in each process."""
    if isinstance(stage, wds.SimpleShardList):
        return isinstance(stage.seed, float)  # seed=True becomes the current time
    return is_buffer_shuffle(stage) and getattr(stage, "kw", {}).get("seed") is None


def _size(url: str) -> int | None:
    try:
        return os.path.getsize(_path(url) or "")
    except OSError, ValueError:
        return None  # it is not a file, or the reader will report the error


def _ranks_of_node(rank: int, ranks: int) -> range:
    """Return the ranks that run on this node, as far as the environment tells."""
    if ranks == 1 or "LOCAL_RANK" not in os.environ or "LOCAL_WORLD_SIZE" not in os.environ:
        return range(rank, rank + 1)
    first = rank - int(os.environ["LOCAL_RANK"])
    node = range(first, first + int(os.environ["LOCAL_WORLD_SIZE"]))
    if first < 0 or rank not in node or node.stop > ranks:
        raise ValueError(f'shuffle="node" needs consecutive ranks on each node; check LOCAL_RANK of rank {rank}')
    return node


def _shuffle_within_node(order: list[dict[str, Any]], epoch: int, rank: int, ranks: int) -> None:
    """Deal the shards to the nodes as in every epoch, and permute the places of this node's ranks."""
    random.Random(0).shuffle(order)
    node = _ranks_of_node(rank, ranks)
    places = [place for place in range(len(order)) if place % ranks in node]
    shards = [order[place] for place in places]
    random.Random(f"{epoch}/{node.start}").shuffle(shards)
    for place, shard in zip(places, shards, strict=True):
        order[place] = shard


class _Shards(torch.utils.data.IterableDataset):
    """The part of a pipeline that yields one worker's shard names."""

    def __init__(self, source: Any, stages: list[object], shuffle: bool | str) -> None:
        self.source, self.shuffle = source, shuffle
        self.resampled = isinstance(source, wds.ResampledShards)
        self.stages = [wds.split_by_node if s is wds.single_node_only else s for s in stages]
        self.parent_rank = (0, 1)
        # Shared memory lets set_epoch reach persistent workers.
        self.epoch = torch.zeros((), dtype=torch.int64).share_memory_()
        self.is_numbered = torch.tensor(False, device="cpu").share_memory_()  # the program has called set_epoch
        self.selected_epoch: int | None = None  # for a Loader
        self.passes = 0  # in this process
        self.loads_ended_epoch = False  # see _torchdata

        if shuffle and not isinstance(source, wds.SimpleShardList):
            raise ValueError(f"shuffle={shuffle!r} needs a fixed list of shards, not {type(source).__name__}")
        if shuffle == "node" and self.stages[:1] != [wds.split_by_node]:
            raise ValueError('shuffle="node" needs wds.split_by_node directly after the list of shards')
        if self.resampled:
            return
        for i, stage in enumerate(self.stages):
            splits = function(stage) in (wds.split_by_node, wds.split_by_worker)
            if splits and any(map(_unseeded, [source, *stages[:i]])):
                raise ValueError(
                    "shards are shuffled without a seed before they are split, so some would be skipped and "
                    "others repeated; remove that shuffle and pass shuffle=True to shardwell.prefetch"
                )

    def set_epoch(self, epoch: int) -> None:
        """Select the shard order. Every rank must pass the same epoch."""
        self.epoch.fill_(epoch)
        self.is_numbered.fill_(True)
        self.selected_epoch = epoch

    def __getstate__(self) -> dict[str, Any]:
        # Spawned workers do not inherit the process group, so send them the rank. Nor do they inherit the stack.
        return {**self.__dict__, "parent_rank": self.rank(), "loads_ended_epoch": _torchdata.loads_ended_epoch()}

    def __setstate__(self, state: dict[str, Any]) -> None:
        self.__dict__.update(state)
        self.epoch.share_memory_()
        self.is_numbered.share_memory_()

    def rank(self) -> tuple[int, int]:
        rank, ranks, _, _ = wds.utils.pytorch_worker_info()
        if ranks == 1 and torch.utils.data.get_worker_info() is not None:
            return self.parent_rank
        return rank, ranks

    def _check_split(self, ranks: int, workers: int) -> None:
        splitters = {wds.split_by_node: ranks, wds.split_by_worker: workers}
        if not self.is_plain():
            return  # the caller's own code may do the splitting
        for splitter, readers in splitters.items():
            if readers > 1 and self.stages.count(splitter) != 1:
                raise ValueError(f"with {readers} readers, the pipeline needs exactly one wds.{splitter.__name__}")

    def is_plain(self) -> bool:
        """Report whether a fixed list of shards is only split and shuffled."""
        known = all(s is wds.split_by_node or s is wds.split_by_worker or shuffles(s) for s in self.stages)
        return known and isinstance(self.source, wds.SimpleShardList)

    def is_random(self) -> bool:
        """Report whether the shards are drawn at random, so that no pass repeats another."""
        drawing = (wds.ResampledShards, wds.shardlists.MultiShardSample, wds.shardlists.DirectoryShardList)
        return isinstance(self.source, drawing) or any(function(s) is wds.shardlists.resampled_ for s in self.stages)

    def urls(self) -> list[str]:
        """Return the fixed list, sorted. A saved state refers to a shard by its index there."""
        return sorted(self.source.urls)

    def describe(self) -> str:
        """Return what identifies the fixed list in a state. Datasets often share their names, so it has two sizes."""
        urls = self.urls()
        return f"{len(urls)} shards named {_fingerprint(urls)}, from {_size(urls[0])} to {_size(urls[-1])} bytes"

    def order(self, epoch: int, seed: int) -> list[int]:
        """Return the indexes of all shards, before they are split."""
        if not self.shuffle:
            return indexes_in(self.urls(), (shard["url"] for shard in self.source))
        order = list(range(len(self.source.urls)))
        random.Random(f"{seed}/{epoch}" if seed else epoch).shuffle(order)
        return order

    def shuffles_around_split(self) -> tuple[list[Any], list[Any]]:
        """Return the shuffles of a plain pipeline before and after its first split."""
        before = list(itertools.takewhile(shuffles, self.stages))
        return before, list(filter(shuffles, self.stages[len(before) :]))

    def sample_seed(self) -> str:
        """Return a seed for this worker's shuffles that have none.

        If possible, it is the same after a restart, because StatefulDataLoader replays a dataset that is wrapped in
        another. But it must differ between passes, also if the program does not number them.
        """
        info = torch.utils.data.get_worker_info()
        if self.is_numbered:
            return f"{int(self.epoch)}/{self.rank()[0]}/{info.id if info else 0}"
        self.passes += 1
        if info is None and not self.shuffle:
            return os.urandom(8).hex()
        return f"{info.seed if info else ''}/{self.rank()[0]}/{self.passes}"

    def label(self) -> str:
        """Return the label of this worker's plan."""
        rank, ranks = self.rank()
        return _label(rank if ranks > 1 else None)

    def __iter__(self) -> Iterator[dict[str, Any]]:
        return self.planned(int(self.epoch))

    def planned(self, epoch: int) -> Iterator[dict[str, Any]]:
        """Return this worker's shards, and keep the next ones in its plan."""
        return _ahead(self.split(epoch), self.label())

    def split(self, epoch: int) -> Iterator[dict[str, Any]]:
        """Return this worker's shards."""
        rank, ranks = self.rank()
        self._check_split(ranks, wds.utils.pytorch_worker_info()[3])
        shards: Iterator[dict[str, Any]] = invoke(self.source)
        if self.shuffle:
            order = sorted(shards, key=lambda shard: shard["url"])
            if self.shuffle == "node":
                _shuffle_within_node(order, epoch, rank, ranks)
            else:
                random.Random(epoch).shuffle(order)
            shards = iter(order)
        for stage in self.stages:
            if stage is wds.split_by_node:
                shards = itertools.islice(shards, rank, None, ranks)
            else:
                shards = invoke(stage, shards)
        return shards
