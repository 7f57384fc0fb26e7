"""The state that torchdata's StatefulDataLoader saves for each worker.

That loader may save a worker's state less often than it delivers batches, and then discards the first batches after a
restart. A resumed worker must therefore continue in the same order, so its state includes its shards and seeds.
"""

import inspect
import itertools
import json
import os
import zlib
from collections.abc import Iterator
from typing import Any, Self

import webdataset as wds

from . import _stages
from ._reader import ALL, Part, Reader, decode_held, encode_held

_FORMAT = 1
_ADVICE = "save one state for each rank, or use shardwell.Loader, which resumes with any number of ranks and workers"


def iterate(dataset: Any) -> Iterator[Any]:
    """Return the iterator of a result of shardwell.prefetch. Its __iter__ must call this directly."""
    shards = dataset.pipeline[0]
    plain: Iterator[Any] = wds.DataPipeline.__iter__(dataset)
    if shards.is_random():
        return plain  # no sample is promised, so there is nothing to resume
    state = _state_being_loaded()
    if state is None or state["dataset_iter_state"] is not None:
        return _Iterator(dataset)
    # The state has only a number of batches. StatefulDataLoader discards as many, but only from a plain iterator.
    if not state["fetcher_ended"] and any(map(_stages.is_unseeded, [*shards.stages, *dataset.pipeline])):
        raise ValueError("the state does not say which samples were used, and the pipeline shuffles without a seed")
    return plain


def _state_being_loaded() -> dict[str, Any] | None:
    """Return the state that StatefulDataLoader is about to load into the new iterator, if it is the caller.

    If that state has no entry for the iterator, the loader starts the epoch again and tells nobody. Its stack frame is
    the only place where that shows.
    """
    frame = inspect.currentframe()
    for _ in ("iterate", "__iter__", "the fetcher's __init__", "create_fetcher", "its caller"):
        frame = frame and frame.f_back
    if frame is None or not frame.f_globals.get("__name__", "").startswith("torchdata."):
        return None
    state = frame.f_locals.get("state_dict") or frame.f_locals.get("worker_state") or {}
    fetcher: dict[str, Any] | None = state.get("fetcher_state")
    return fetcher


class _Iterator:
    """One worker's pass. It starts at the first call that needs it, so that an unused iterator costs nothing."""

    def __init__(self, dataset: Any) -> None:
        self._dataset = dataset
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

    def _start(self) -> Iterator[Any]:
        saved = self._saved
        if saved is None:
            if self._pass is None or self._setup["epoch"] != int(self._shards.epoch):
                return self._prepare(None).values()
            return self._pass.values()
        resumed = self._prepare(json.loads(saved["setup"]))
        resumed.load(saved)
        # After the end of an epoch, the loader may repeat and discard its last batches before it begins the next.
        epoch = int(self._shards.epoch)
        has_ended = epoch == self._setup["epoch"] + 1 and resumed.may_have_ended()
        if epoch != self._setup["epoch"] and not has_ended:
            raise ValueError(f"the state is from epoch {self._setup['epoch']}, but set_epoch selected epoch {epoch}")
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
            "list of shards": self._shards.fingerprint,
            "kind of pipeline": "replayed" if layout is None else f"{len(layout.mixing)} mixing stages",
        }
        for name, value in fixed.items():
            if saved is not None and saved[name] != value:
                advice = f"; {_ADVICE}" if name == "reader" else ""
                raise ValueError(f"the state is for another {name}: {saved[name]}, not {value}{advice}")

        self._setup = saved or fixed | {"epoch": int(self._shards.epoch), "seed": self._shards.sample_seed()}
        if layout is None:
            self._pass = _Replayed(self._dataset, self._setup["seed"])
        else:
            self._pass = _Tracked(self._shards, layout, self._setup)
        self._setup_text = json.dumps(self._setup)
        return self._pass


class _Tracked:
    """A pass through known stages. It resumes without opening a finished shard."""

    def __init__(self, shards: Any, layout: _stages.Layout, setup: dict[str, Any]) -> None:
        """Add this worker's shards and seeds to setup, unless it has them."""
        if "order" not in setup:
            setup["order"] = shards.indexes_of(shard["url"] for shard in shards.split())
            setup["seeds"] = [_next_seed(stage, f"{setup['seed']}/{i}") for i, stage in enumerate(layout.mixing)]
        self._order = setup["order"]
        self._seeds = setup["seeds"]
        self._reader = Reader(layout, [(shard, shards.urls[shard]) for shard in self._order], shards.label())
        # The loader sends a string to its main process only if it has changed, so finished shards have their own.
        self._finished = ""
        self._begun: dict[int, str] = {}

    def values(self) -> Iterator[Any]:
        yield from self._reader.values(self._seeds, may_be_empty=False)
        self._reader.finish()

    def may_have_ended(self) -> bool:
        return len(self._reader.parts) == len(self._order)

    def state(self) -> dict[str, str]:
        reader = self._reader
        for shard in sorted(reader.changed):
            dropped = [[stage, hex(bits)] for stage, bits in reader.dropped.get(shard, {}).items()]
            self._begun[shard] = json.dumps([shard, reader.parts[shard].encode(), dropped]) + "\n"
            if reader.parts[shard].used == ALL:
                self._finished += self._begun.pop(shard)
        reader.changed.clear()
        held = encode_held(reader.held) if any(reader.held) else ""
        return {"finished": self._finished, "current": held + "\n" + "".join(self._begun.values())}

    def load(self, state: dict[str, str]) -> None:
        reader = self._reader
        held, _, begun = state["current"].partition("\n")
        if held:
            reader.hold(decode_held(held))
        for shard, part, dropped in map(json.loads, (state["finished"] + begun).splitlines()):
            reader.parts[shard] = Part.decode(part)
            reader.dropped[shard] = {stage: int(bits, 16) for stage, bits in dropped}
            reader.changed.add(shard)


def _next_seed(stage: Any, default: str) -> int | str | None:
    """Return the seed for one pass through a stage, or None if the stage needs none from us."""
    if isinstance(stage, wds.detshuffle):
        stage.epoch += 1  # its own count of passes, which a restart would lose
        return int(stage.seed + stage.epoch)
    return default if _stages.is_unseeded(stage) else None


class _Replayed:
    """A pass through unknown stages. It resumes by running again, and checks that the samples took the same way."""

    def __init__(self, dataset: Any, seed: str) -> None:
        self._dataset = dataset.compose()
        self._dataset.pipeline = []
        for i, stage in enumerate(dataset.pipeline):
            seeded = _stages.with_seed(stage, f"{seed}/{i}") if _stages.is_unseeded(stage) else stage
            self._dataset.pipeline += [seeded, self._observe]
        self._count = 0
        self._checksum = 0
        self._saved = (0, 0)

    def _observe(self, values: Iterator[Any]) -> Iterator[Any]:
        for value in values:
            if isinstance(value, dict):
                name = value.get("__key__", value.get("url"))
                if isinstance(name, str):
                    self._checksum = zlib.crc32(os.path.basename(name).encode(errors="replace"), self._checksum)
            yield value

    def values(self) -> Iterator[Any]:
        values = wds.DataPipeline.__iter__(self._dataset)
        self._count = sum(1 for _ in itertools.islice(values, self._saved[0]))
        if (self._count, self._checksum) != self._saved:
            raise ValueError("cannot resume, because the pipeline now yields other samples; seed all of its stages")
        for value in values:
            self._count += 1
            self._saved = (self._count, self._checksum)
            yield value

    def may_have_ended(self) -> bool:
        return False

    def state(self) -> dict[str, str]:
        return {"current": json.dumps(self._saved)}

    def load(self, state: dict[str, str]) -> None:
        count, checksum = json.loads(state["current"])
        self._saved = (count, checksum)
