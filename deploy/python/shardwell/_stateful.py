"""The state that torchdata's StatefulDataLoader saves for each worker.

That loader may save a worker's state less often than it delivers batches, and then discards the first batches after a
restart. A resumed worker must therefore continue in the same order, so its state includes its shards and seeds.
"""

import functools
import itertools
import json
import os
import random
import zlib
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any, Self

import webdataset as wds

from . import _stages, _torchdata
from ._reader import ALL, Part, Reader, decode_held, encode_held

_FORMAT = 1
_OBSERVED_FIELDS = 4  # of a tuple or list, which may be a long sequence of tokens
_ADVICE = "save one state for each rank, or use shardwell.Loader, which resumes with any number of ranks and workers"


def iterate(dataset: Any, plain: Callable[[], Iterator[Any]], caller: FrameType | None) -> Iterator[Any]:
    """Return the iterator of a result of shardwell.prefetch. plain returns the one that its class would."""
    shards = dataset.pipeline[0]
    if shards.is_random():
        return plain()  # no sample is promised, so there is nothing to resume
    state = _torchdata.fetcher_state(caller)
    if state is None or state["dataset_iter_state"] is not None:
        return _Iterator(dataset, plain)
    # The state has only a number of batches. StatefulDataLoader discards as many from a plain iterator, but would let
    # ours start the epoch again.
    if not state["fetcher_ended"] and any(map(_stages.is_unseeded, [*shards.stages, *dataset.pipeline])):
        raise ValueError("the state does not say which samples were used, and the pipeline shuffles without a seed")
    return plain()


class _Iterator:
    """One worker's pass. It starts at the first call that needs it, so that an unused iterator costs nothing."""

    def __init__(self, dataset: Any, plain: Callable[[], Iterator[Any]]) -> None:
        self._dataset = dataset
        self._plain = plain
        self._is_discarded = False  # the loader has loaded an epoch that has ended
        self._shards = dataset.pipeline[0]
        self._saved: dict[str, str] | None = None
        self._pass: _Tracked | _Replayed | None = None
        self._values: Iterator[Any] | None = None
        self._setup: dict[str, Any] = {}
        self._setup_text = ""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Any:
        if self._values is None:
            self._values = self._start()
        return next(self._values)

    def close(self) -> None:
        self._values = iter(())
        self._pass = None

    def state_dict(self) -> dict[str, str]:
        if self._saved is not None:
            return self._saved
        progress = (self._pass or self._prepare(None)).state()
        return {"setup": self._setup_text, "finished": "", "current": ""} | progress

    def load_state_dict(self, state: dict[str, str]) -> None:
        # The checks wait for the first value, because StatefulDataLoader also loads, and then discards, a past epoch.
        self._saved = state
        self._values = None
        self._is_discarded = self._shards.loads_ended_epoch or _torchdata.loads_ended_epoch()

    def _start(self) -> Iterator[Any]:
        saved = self._saved
        if saved is None:
            if self._pass is None or self._setup["epoch"] != int(self._shards.epoch):
                return self._prepare(None).values()
            return self._pass.values()
        setup = json.loads(saved["setup"])
        epoch = int(self._shards.epoch)
        # The loader may repeat the last batches of an epoch that has ended, before it begins the next.
        if self._shards.is_numbered and epoch != setup["epoch"] and not self._is_discarded:
            if saved["finished"] or saved["current"]:
                raise ValueError(f"the state is from epoch {setup['epoch']}, but set_epoch selected epoch {epoch}")
            setup = None
        resumed = self._prepare(setup)
        resumed.load(saved)
        self._saved = None
        return resumed.values()

    def _prepare(self, saved: dict[str, Any] | None) -> _Tracked | _Replayed:
        """Set up a pass, either a new one or the one that a state describes."""
        try:
            layout = _stages.Layout.of(self._dataset)
        except _stages.UnresumableError:
            layout = None
        worker, workers = wds.utils.pytorch_worker_info()[2:]
        rank, ranks = self._shards.rank()
        fixed = {
            "format": _FORMAT,
            "reader": f"worker {worker} of {workers} in rank {rank} of {ranks}",
            "list of shards": self._shards.describe() if layout else "",
            "kind of pipeline": "replayed" if layout is None else f"{len(layout.mixing)} mixing stages",
        }
        for name, value in fixed.items():
            if saved is not None and saved[name] != value:
                advice = f"; {_ADVICE}" if name == "reader" else ""
                raise ValueError(f"the state is for another {name}: {saved[name]}, not {value}{advice}")

        self._setup = saved or fixed | {"epoch": int(self._shards.epoch), "seed": self._shards.sample_seed()}
        if layout is None:
            self._pass = _Replayed(self._dataset, self._plain, self._setup)
        else:
            self._pass = _Tracked(self._shards, layout, self._setup)
        self._setup_text = json.dumps(self._setup)
        return self._pass


class _Tracked:
    """A pass through known stages. It resumes without opening a finished shard."""

    def __init__(self, shards: Any, layout: _stages.Layout, setup: dict[str, Any]) -> None:
        """Add this worker's shards and seeds to setup, unless it has them."""
        urls = shards.urls()
        generators = [rng for rng in map(_stages.generator_of, layout.mixing) if type(rng) is random.Random]
        if "order" not in setup:
            setup["order"] = _stages.indexes_in(urls, (shard["url"] for shard in shards.split(setup["epoch"])))
            setup["seeds"] = [_next_seed(stage, f"{setup['seed']}/{i}") for i, stage in enumerate(layout.mixing)]
            setup["generators"] = [rng.getstate() for rng in generators]
        for rng, (version, words, gauss) in zip(generators, setup["generators"], strict=True):
            rng.setstate((version, tuple(words), gauss))
        self._seeds = setup["seeds"]
        self._reader = Reader(layout, [(shard, urls[shard]) for shard in setup["order"]], shards.label())
        # The loader sends a string to its main process only if it has changed, so finished shards have their own.
        self._finished = ""
        self._begun: dict[int, str] = {}

    def values(self) -> Iterator[Any]:
        return self._reader.values(self._seeds, may_be_empty=False)

    def state(self) -> dict[str, str]:
        reader = self._reader
        self._note(reader.changes())
        held = encode_held(reader.held) if any(reader.held) else ""
        current = "".join(self._begun.values())
        return {"finished": self._finished, "current": f"{held}\n{current}" if held or current else ""}

    def _note(self, parts: dict[int, Part]) -> None:
        for shard, part in parts.items():
            dropped = [[stage, hex(bits)] for stage, bits in self._reader.dropped.get(shard, {}).items()]
            self._begun[shard] = json.dumps([shard, part.encode(), dropped]) + "\n"
            if part.used == ALL:
                self._finished += self._begun.pop(shard)

    def load(self, state: dict[str, str]) -> None:
        reader = self._reader
        held, _, begun = state["current"].partition("\n")
        if held:
            reader.hold(decode_held(held))
        for shard, part, dropped in map(json.loads, (state["finished"] + begun).splitlines()):
            reader.before[shard] = Part.decode(part)
            reader.dropped[shard] = {stage: int(bits, 16) for stage, bits in dropped}
        self._note(reader.before)


def _next_seed(stage: Any, default: str) -> int | str | None:
    """Return the seed for one pass through a stage, or None if the stage needs none from us."""
    if isinstance(stage, wds.detshuffle):
        stage.epoch += 1  # its own count of passes, which a restart would lose
        return int(stage.seed + stage.epoch)
    return default if _stages.is_unseeded(stage) else None


class _Replayed:
    """A pass through unknown stages. It resumes by running again, and checks that the samples took the same way."""

    def __init__(self, dataset: Any, plain: Callable[[], Iterator[Any]], setup: dict[str, Any]) -> None:
        self._dataset = dataset
        self._plain = plain
        shards, *stages = dataset.pipeline
        self._stages = [functools.partial(shards.planned, setup["epoch"]), self._observe]
        for i, stage in enumerate(stages):
            seeded = _stages.with_seed(stage, f"{setup['seed']}/{i}") if _stages.is_unseeded(stage) else stage
            self._stages += [seeded, self._observe]
        self._checksum = 0
        self._saved = (0, 0)  # the number of values, and the checksum after them

    def _observe(self, values: Iterator[Any]) -> Iterator[Any]:
        for value in values:
            if isinstance(value, dict):
                names = [value.get("__key__", value.get("url"))]
            else:
                names = list(value[:_OBSERVED_FIELDS]) if isinstance(value, (tuple, list)) else [value]
            for name in names:
                if isinstance(name, (str, int)):  # a path must not depend on the mount point
                    self._checksum = zlib.crc32(os.path.basename(str(name)).encode(errors="replace"), self._checksum)
            yield value

    def _run(self) -> Iterator[Any]:
        """Iterate in the way of the dataset's class, which may keep its own state. Only it sees our stages."""
        values = None
        while True:
            original = self._dataset.pipeline
            self._dataset.pipeline = self._stages
            try:
                values = self._plain() if values is None else values
                value = next(values)
            except StopIteration:
                return
            finally:
                self._dataset.pipeline = original
            yield value

    def values(self) -> Iterator[Any]:
        values = self._run()
        count = sum(1 for _ in itertools.islice(values, self._saved[0]))
        if (count, self._checksum) != self._saved:
            raise ValueError("cannot resume, because the pipeline now yields other samples; seed all of its stages")
        for value in values:
            count += 1
            self._saved = (count, self._checksum)
            yield value

    def state(self) -> dict[str, str]:
        return {"current": json.dumps(self._saved) if self._saved[0] else ""}

    def load(self, state: dict[str, str]) -> None:
        count, checksum = json.loads(state["current"] or "[0, 0]")
        self._saved = (count, checksum)
