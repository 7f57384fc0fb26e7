"""WebDataset shards as the source of a Loader."""

import collections
import dataclasses
import os
import pickle
import random
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import torch
import webdataset as wds

from . import _label, _placement, _stages
from ._ranks import Ranks
from ._reader import ALL, Held, Part, Reader, decode_held, encode_held
from ._source import Options, Place, Update
from ._webdataset import _Shards


@dataclasses.dataclass(frozen=True)
class Progress:
    """What has been used of an epoch, regardless of which worker read it."""

    parts: dict[int, Part]  # by the index of the shard
    held: list[Held]  # by earlier workers


class _Work(NamedTuple):
    """The share of one rank. Worker w of n takes every nth entry of shards and of held."""

    place: Place
    label: int  # the process's rank in the job
    seed: str
    shards: list[tuple[int, Part]]
    held: list[Held]


class _Survey(NamedTuple):
    """What one process knows about the cluster."""

    rank: int  # data-parallel
    node: str
    owners: list[list[str]]  # of every nth shard, for n processes


class ShardSource:
    """Implements Source for a result of shardwell.prefetch."""

    def __init__(self, dataset: Any, options: Options, seed: int, local: bool) -> None:
        if not isinstance(dataset, wds.DataPipeline) or not isinstance(dataset.pipeline[0], _Shards):
            raise TypeError("shardwell.Loader needs a result of shardwell.prefetch, or a shardwell.Sampler as sampler")
        try:
            layout = _stages.Layout.of(dataset)
        except _stages.UnresumableError as error:
            raise ValueError(f"shardwell.Loader cannot resume this dataset exactly: {error}") from None
        self._shards: _Shards = dataset.pipeline[0]
        self._seed = seed
        self._local = local
        self._urls = self._shards.urls()
        self._workers = _Workers(layout, self._urls, options)
        self.identity = self._shards.describe()
        self.settings = {"data": self.identity, "shuffle": self._shards.shuffle, "seed": seed, "option local": local}
        self.batching = options.batching()

    @property
    def selected_epoch(self) -> int | None:
        return self._shards.selected_epoch

    @selected_epoch.setter
    def selected_epoch(self, epoch: int | None) -> None:
        self._shards.selected_epoch = epoch

    def nothing_used(self) -> Progress:
        return Progress({}, [])

    def is_complete(self, progress: Progress) -> bool:
        finished = sum(part.used == ALL for part in progress.parts.values())
        return finished == len(self._urls) and not progress.held

    def merge(self, progress: Progress, used: list[Update]) -> Progress:
        parts = dict(progress.parts)
        held = []  # the pass has given all of progress.held to workers
        for update in used:
            for key, value in update.items():
                if isinstance(value, Part):
                    parts[key] = value
                else:
                    held += [lists for lists in pickle.loads(value) if any(lists)]
        return Progress(parts, held)

    def encode(self, progress: Progress) -> Any:
        parts = sorted(progress.parts.items())
        finished = [shard for shard, part in parts if part.used == ALL]
        begun = [[shard, part.encode()] for shard, part in parts if part.used != ALL]
        return {"finished": finished, "begun": begun, "held": encode_held(progress.held) if progress.held else ""}

    def decode(self, value: Any) -> Progress:
        parts = dict.fromkeys(value["finished"], Part(used=ALL))
        parts |= {shard: Part.decode(part) for shard, part in value["begun"]}
        return Progress(parts, decode_held(value["held"]) if value["held"] else [])

    def deal(self, ranks: Ranks, place: Place, epoch: int, progress: Progress) -> tuple[_Work, Update]:
        if self._shards.urls() != self._urls:
            raise ValueError("the list of shards has changed; make a new shardwell.Loader")
        # Each shard is looked up by one process, and rank 0 alone decides. Mounts that disagree about the members
        # therefore cost only locality.
        urls = self._urls
        node = _placement.node_of(urls[0]) if self._local else ""
        trades = ranks.decide("the choice of nodes", node, lambda nodes: [len(set(nodes)) > 1] * len(nodes))
        owners = _placement.owners_of(urls[ranks.rank :: ranks.size]) if trades else []

        def divide(surveys: list[_Survey]) -> list[tuple[list[tuple[int, Part]], list[Held]]]:
            lists = self._divide(surveys, place.size, epoch, progress)
            shards = [[(shard, progress.parts.get(shard, Part())) for shard in mine] for mine in lists]
            return [(shards[survey.rank], progress.held[survey.rank :: place.size]) for survey in surveys]

        survey = _Survey(place.rank, node or _first_local_rank(ranks.rank), owners)
        shards, held = ranks.decide("the choice of shards", survey, divide)
        work = _Work(place, ranks.rank, f"{self._seed}/{epoch}", shards, held)
        workers = self._workers.count
        return work, {_held_key(worker): pickle.dumps(held[worker::workers]) for worker in range(workers)}

    def _divide(self, surveys: list[_Survey], size: int, epoch: int, progress: Progress) -> list[list[int]]:
        """Return the unfinished shards of each data-parallel rank, in order."""
        first_nodes = {survey.rank: survey.node for survey in reversed(surveys)}
        nodes = [first_nodes[rank] for rank in range(size)]
        owners: list[list[str]] = [[]] * len(self._urls)
        for process, survey in enumerate(surveys):
            if survey.owners:
                owners[process :: len(surveys)] = survey.owners

        stays_on_node = self._shards.shuffle == "node"
        before_split, after_split = self._shards.shuffles_around_split()
        order = self._shards.order(0 if stays_on_node else epoch, self._seed)
        order = _shuffled(order, before_split, f"{self._seed}/{epoch}")
        order = [shard for shard in order if progress.parts.get(shard, Part()).used != ALL]
        window = max(1, len(order)) if stays_on_node else _placement.window_for(nodes)
        lists = _placement.place(order, nodes, owners, window)
        if stays_on_node:
            _shuffle_within_nodes(lists, nodes, random.Random(f"{self._seed}/{epoch}"))
        return [_shuffled(mine, after_split, f"{self._seed}/{epoch}/{rank}") for rank, mine in enumerate(lists)]

    def batches(self, work: _Work) -> Iterator[tuple[list[Any], Update]]:
        return self._workers.run(work)


def _first_local_rank(rank: int) -> str:
    """Return a name for this process's machine where no mount gives one."""
    return f"rank {rank - int(os.environ.get('LOCAL_RANK', 0))}"


def _shuffled(shards: list[int], stages: list[Any], seed: str) -> list[int]:
    for stage in stages:
        shards = list(_stages.with_seed(stage, f"{seed}/{_stages.seed_of(stage)}")(iter(shards)))
    return shards


def _shuffle_within_nodes(lists: list[list[int]], nodes: list[str], rng: random.Random) -> None:
    pools: dict[str, list[int]] = collections.defaultdict(list)
    for node, shards in zip(nodes, lists, strict=True):
        pools[node] += shards
    for pool in pools.values():
        rng.shuffle(pool)
    for node, shards in zip(nodes, lists, strict=True):
        shards[:] = [pools[node].pop() for _ in shards]


def _held_key(worker: int) -> str:
    return f"held by {worker}"


def _unchanged[T](value: T) -> T:
    return value


class _Workers:
    """The DataLoader of one process, which is kept between passes if its workers are persistent."""

    def __init__(self, layout: _stages.Layout, urls: list[str], options: Options) -> None:
        others = dict(options.others)
        collate = others.pop("collate_fn", None)
        drop_last = others.pop("drop_last", False)
        # Let torch reject invalid arguments now, and choose the default collate function.
        checked = torch.utils.data.DataLoader(
            torch.utils.data.ChainDataset([]), options.batch_size, collate_fn=collate, drop_last=drop_last, **others
        )
        self._dataset = _Share(layout, urls, options.batch_size, drop_last, checked.collate_fn)
        self._options = Options(None, others | {"collate_fn": _unchanged})
        self._idle: Any = None  # a DataLoader whose workers have finished their pass
        self.count: int = max(1, checked.num_workers)

    def run(self, work: _Work) -> Iterator[tuple[list[Any], Update]]:
        loader = self._idle
        self._idle = None
        if loader is None or not loader.dataset.send(work):
            dataset = self._dataset.with_work(work)
            loader = torch.utils.data.DataLoader(dataset, None, **self._options.for_place(work.place, work.seed))
        for batch, update in loader:
            yield batch, pickle.loads(update)
        if loader.persistent_workers:
            self._idle = loader


@dataclasses.dataclass
class _Share(torch.utils.data.IterableDataset):
    """Yields a worker's batches with their updates."""

    layout: _stages.Layout
    urls: list[str]
    batch_size: int | None
    drop_last: bool
    collate: Callable[[Any], Any]
    mailbox: Any = None  # a pickled _Work, in shared memory so that persistent workers see the next one

    def with_work(self, work: _Work) -> _Share:
        room = 2 * len(pickle.dumps(work))
        share = dataclasses.replace(self, mailbox=torch.zeros(room, dtype=torch.uint8, device="cpu").share_memory_())
        share.send(work)
        return share

    def send(self, work: _Work) -> bool:
        """Give idle workers their next share, and report whether it fits."""
        message = bytearray(pickle.dumps(work))
        if len(message) > len(self.mailbox):
            return False
        self.mailbox[: len(message)] = torch.frombuffer(message, dtype=torch.uint8)
        return True

    def __iter__(self) -> Iterator[tuple[list[Any], bytes]]:
        work: _Work = pickle.loads(self.mailbox.numpy().tobytes())
        info = torch.utils.data.get_worker_info()
        worker, workers = (info.id, info.num_workers) if info else (0, 1)
        shards = work.shards[worker::workers]
        reader = Reader(self.layout, [(shard, self.urls[shard]) for shard, _ in shards], _label(work.label))
        reader.before.update(shards)
        for held in work.held[worker::workers]:
            reader.hold(held)

        def update() -> bytes:
            changes: Update = reader.changes()
            return pickle.dumps(changes | {_held_key(worker): pickle.dumps([reader.held])})

        seeds = [
            f"{work.seed}/{work.place.rank}/{worker}/{i}/{_stages.seed_of(stage)}" if _stages.shuffles(stage) else None
            for i, stage in enumerate(self.layout.mixing)
        ]
        values = reader.values(seeds, may_be_empty=True)
        batches: Iterator[Any]
        if self.batch_size is None:
            batches = map(self.collate, values)
        else:
            batches = _stages.batched(values, self.batch_size, self.collate, partial=not self.drop_last)
        for batch in batches:
            yield [batch], update()
        reader.finish()
        yield [], update()
