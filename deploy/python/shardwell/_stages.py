"""What Shardwell knows about the stages of a WebDataset pipeline."""

import bisect
import collections
import dataclasses
import functools
import itertools
import random
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import webdataset as wds

invoke = wds.DataPipeline().invoke

# These stages yield at most one value for each input, and do so before they take the next.
_ONE_BY_ONE = [
    getattr(wds.filters, name).f
    for name in (
        "associate decode extract_keys info log_keys map map_dict map_tuple rename rename_keys rsample select "
        "to_tuple xdecode"
    ).split()
]
_GROUPERS = (wds.tariterators.group_by_keys, wds.tariterators.tarfile_samples)


def function(stage: Any) -> Any:
    """Return the function behind a curried stage such as wds.shuffle(100)."""
    if isinstance(stage, functools.partial):
        return stage.func
    return stage.f if isinstance(stage, wds.filters.FilterFunction) else stage


def is_buffer_shuffle(stage: object) -> bool:
    """Report whether stage was made by wds.shuffle."""
    return function(stage) is function(wds.shuffle())


def shuffles(stage: object) -> bool:
    return is_buffer_shuffle(stage) or isinstance(stage, wds.detshuffle)


def is_unseeded(stage: Any) -> bool:
    """Report whether stage is a shuffle that takes its seed from the clock."""
    if not is_buffer_shuffle(stage):
        return False
    settings = _shuffle_settings(stage)
    return settings.get("seed") is None and settings.get("rng") is None


def seed_of(stage: Any) -> Any:
    """Return the seed that the program has given to a shuffle, or None."""
    return _shuffle_settings(stage).get("seed")


def generator_of(stage: Any) -> Any:
    """Return the random number generator that the program has given to a shuffle, or None."""
    return _shuffle_settings(stage).get("rng") if is_buffer_shuffle(stage) else None


def with_seed(stage: Any, seed: int | str) -> Any:
    """Return a shuffle like stage that uses seed."""
    return wds.shuffle(**_shuffle_settings(stage) | {"seed": None, "rng": random.Random(seed)})


def _shuffle_settings(stage: Any) -> dict[str, Any]:
    if isinstance(stage, wds.detshuffle):
        return {"bufsize": stage.bufsize, "initial": stage.initial, "seed": stage.seed}
    named = stage.keywords if isinstance(stage, functools.partial) else getattr(stage, "kw", {})
    positional = zip(("bufsize", "initial", "rng", "seed"), getattr(stage, "args", ()), strict=False)
    return {**dict(positional), **named}


def indexes_in(urls: list[str], chosen: Iterable[str]) -> list[int]:
    """Return the index of each chosen URL in the sorted list urls. A repeated URL gets a new index each time."""
    repeats: collections.Counter[str] = collections.Counter()
    indexes = []
    for url in chosen:
        indexes.append(bisect.bisect_left(urls, url) + repeats[url])
        repeats[url] += 1
    return indexes


@dataclasses.dataclass(frozen=True)
class stage:  # named like webdataset's stages
    """Make a pipeline stage of function(values, held), a generator that can be resumed.

    held is a list in which the function keeps all that it has taken and not yet yielded. It must be up to date at each
    yield. It is saved with the loader's state, so it may contain only numbers, strings, bytes, tensors, and lists,
    tuples and dicts of them. After a restart it starts with the saved items, possibly those of several workers.
    """

    function: Callable[[Iterator[Any], list[Any]], Iterable[Any]]

    def __call__(self, values: Iterator[Any]) -> Iterator[Any]:
        return iter(self.function(values, []))


def batched(
    values: Iterable[Any],
    batchsize: int = 20,
    collation_fn: Callable[[list[Any]], Any] | None = wds.filters.default_collation_fn,
    partial: bool = True,
) -> Iterator[Any]:
    """Act as wds.batched, but take no value of the next batch before yielding this one."""
    for batch in itertools.batched(values, batchsize, strict=False):
        if partial or len(batch) == batchsize:
            yield collation_fn(list(batch)) if collation_fn else list(batch)


class UnresumableError(ValueError):
    """A pipeline has a stage through which samples cannot be followed."""


@dataclasses.dataclass(frozen=True)
class Layout:
    """The stages that follow the choice of shards, in three parts."""

    reading: list[Any]  # turn a shard into samples
    mixing: list[Any]  # end with the last shuffle; each of their values is made from one sample
    finishing: list[Any]  # hold nothing back when they yield, except in the list of a `stage`
    rejects_empty: bool

    @classmethod
    def of(cls, dataset: Any) -> Layout:
        """Return the layout of a result of shardwell.prefetch, or raise UnresumableError."""
        shards, *stages = dataset.pipeline
        if dataset.repetitions != 1:
            raise UnresumableError("it uses with_epoch or repeat")
        if not getattr(dataset, "runs_plainly", False):
            raise UnresumableError("its class has its own way to run the stages")
        if not shards.is_plain() or type(shards.source).__iter__ is not wds.SimpleShardList.__iter__:
            raise UnresumableError("it resamples its shards, or chooses them with a custom stage")
        end = next((i + 1 for i, s in enumerate(stages) if function(s) in _GROUPERS), 0)
        if end == 0 or any(function(s) is not wds.tariterators.tar_file_expander for s in stages[1 : end - 1]):
            raise UnresumableError("it reads its shards with a custom stage")

        later = [s for s in stages[end:] if s is not wds.compat.check_empty]
        mixed = max((i + 1 for i, s in enumerate(later) if shuffles(s)), default=0)
        for i, s in enumerate(later):
            if shuffles(s) or function(s) in _ONE_BY_ONE:
                continue
            if not isinstance(s, stage) and function(s) is not wds.filters.batched.f:
                raise UnresumableError(f"the stage {s!r} may hold samples back; write it with shardwell.stage")
            if i < mixed:
                raise UnresumableError(f"it shuffles after the stage {s!r}; shuffle before it")
        return cls(stages[:end], later[:mixed], later[mixed:], len(later) < len(stages) - end)
