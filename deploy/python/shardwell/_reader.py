"""Follow each sample from its shard out of the pipeline.

Tar files have no index, so a sample is known by its shard and its position there. It is *used* once it has left the
last shuffle buffer, or a stage has dropped it. A restarted reader opens the unfinished shards again, and omits their
used samples. What waited in a buffer is therefore read again, and need not be saved.
"""

import base64
import collections
import dataclasses
import inspect
import io
import itertools
import pickle
import zlib
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple

import torch
import webdataset as wds

from . import _ahead, _stages

ALL = -1  # every bit is set


class Part(NamedTuple):
    """The progress in one shard."""

    read: int = 0  # number of samples that have been read
    checksum: int = 0  # of their keys
    used: int = 0  # a bit for each position, or ALL if the shard is finished

    def encode(self) -> list[int | str]:
        return [self.read, self.checksum, hex(self.used)]

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> Part:
        read, checksum, used = fields
        return cls(read, checksum, int(used, 16))


type Held = list[list[Any]]  # the list of each shardwell.stage in one worker


@dataclasses.dataclass(slots=True)
class _Shard:
    """A Part that is being changed."""

    index: int
    read: int = 0
    checksum: int = 0
    used: int = 0
    has_ended: bool = False  # all samples have been read

    def part(self) -> Part:
        is_finished = self.has_ended and self.used.bit_count() == self.read
        return Part(self.read, self.checksum, ALL if is_finished else self.used)


type _Item = tuple[_Shard, int, Any]  # shard, position and value

# Replaces the value of a used sample. It passes through the shuffles, so that the others keep their order.
_USED = object()


def encode_held(held: Any) -> str:
    """Return text that decode_held can read without running code from it."""
    buffer = io.BytesIO()
    torch.save(held, buffer)
    text = base64.b64encode(buffer.getvalue()).decode()
    decode_held(text)  # fail when the state is saved, not when it is needed
    return text


def decode_held(text: str) -> Any:
    try:
        return torch.load(io.BytesIO(base64.b64decode(text)), weights_only=True)
    except pickle.UnpicklingError as error:
        raise ValueError("a shardwell.stage may hold only numbers, strings, bytes, tensors and containers") from error


class Reader:
    """One worker's pass over its shards. Its fields are up to date whenever `values` has yielded."""

    def __init__(self, layout: _stages.Layout, shards: list[tuple[int, str]], label: str) -> None:
        """Prepare to read the shards, each given by its index and URL. label names their plan."""
        self._layout = layout
        self._shards = shards
        self._label = label
        self._changed: dict[int, _Shard] = {}
        self._unfinished = {shard for shard, _ in shards}  # as far as the caller has been told
        self._has_finished = False
        self.before: dict[int, Part] = {}  # the caller sets it to resume
        self.held: Held = [[] for s in layout.finishing if isinstance(s, _stages.stage)]
        # By shard and index in layout.mixing, a bit for each sample that the stage has dropped.
        self.dropped: dict[int, dict[int, int]] = collections.defaultdict(dict)

    def hold(self, held: Held) -> None:
        """Add saved items to the lists of the stages."""
        if len(held) != len(self.held):
            raise ValueError("the state was saved with another number of shardwell.stage stages")
        for mine, saved in zip(self.held, held, strict=True):
            mine += saved

    def values(self, seeds: Sequence[int | str | None], may_be_empty: bool) -> Iterator[Any]:
        """Run the pipeline. seeds has an entry for each stage of layout.mixing, which is None to leave it as it is."""
        items = self._read()
        if self._layout.rejects_empty and not may_be_empty:
            items = wds.compat.check_empty(items)
        for number, (stage, seed) in enumerate(zip(self._layout.mixing, seeds, strict=True)):
            if _stages.shuffles(stage):
                items = _stages.invoke(stage if seed is None else _stages.with_seed(stage, seed), items)
            else:
                items = self._apply(number, stage, items)

        values = self._unwrap(items)
        lists = iter(self.held)
        for stage in self._layout.finishing:
            if isinstance(stage, _stages.stage):
                values = iter(stage.function(values, next(lists)))
            elif _stages.function(stage) is wds.filters.batched.f:
                values = _stages.batched(values, *stage.args, **stage.kw)
            else:
                values = stage(values)
        return values

    def finish(self) -> None:
        """Record that the pass is over, although a handler may have stopped it early."""
        self._has_finished = True
        self.held = [[] for _ in self.held]

    def changes(self) -> dict[int, Part]:
        """Return the progress in the shards that have been read or used since the last call."""
        parts = {index: shard.part() for index, shard in self._changed.items()}
        self._changed.clear()
        self._unfinished -= {index for index, part in parts.items() if part.used == ALL}
        if self._has_finished:
            parts |= {index: Part(used=ALL) for index in self._unfinished if self._before(index).used != ALL}
            self._unfinished.clear()
        return parts

    def _before(self, index: int) -> Part:
        return self.before.get(index, Part())

    def _use(self, shard: _Shard, position: int) -> None:
        shard.used |= 1 << position
        self._changed[shard.index] = shard

    def _read(self) -> Iterator[_Item]:
        unfinished = [{"url": url} for index, url in self._shards if self._before(index).used != ALL]
        planned = _ahead(unfinished, self._label)
        for index, url in self._shards:
            shard = _Shard(index, *self._before(index))
            if shard.used == ALL:
                yield from ((shard, position, _USED) for position in range(shard.read))
                continue
            # A handler such as wds.warn_and_stop ends the pass by not asking for another shard.
            source = (entry for entry in [dict(next(planned))])
            samples: Iterator[Any] = source
            for stage in self._layout.reading:
                samples = _stages.invoke(stage, samples)
            yield from self._number(shard, url, samples)
            if inspect.getgeneratorstate(source) != inspect.GEN_CLOSED:
                return

    def _number(self, shard: _Shard, url: str, samples: Iterator[Any]) -> Iterator[_Item]:
        """Yield the samples of one shard, and check that those read before a restart are still the same."""
        before = self._before(shard.index)
        is_same = before.read == 0
        checksum = 0
        # Looking one sample ahead lets the shard finish as soon as its last sample is used.
        pairs: Iterator[tuple[Any, Any]] = itertools.pairwise(itertools.chain(samples, [None]))
        for position, (sample, following) in enumerate(pairs):
            checksum = zlib.crc32(str(sample["__key__"]).encode(errors="replace"), checksum)
            if position + 1 >= before.read:
                is_same = is_same or checksum == before.checksum
                if not is_same:
                    break
                shard.read = position + 1
                shard.checksum = checksum
                shard.has_ended = following is None
                self._changed[shard.index] = shard
            yield shard, position, _USED if before.used >> position & 1 else sample
        if not is_same:
            raise ValueError(f"{url} has changed since the loader's state was saved")
        shard.has_ended = True
        self._changed[shard.index] = shard

    def _apply(self, number: int, stage: Any, items: Iterator[_Item]) -> Iterator[_Item]:
        """Run a stage that yields at most one value for each input, and record which inputs it drops."""
        waiting: collections.deque[_Item] = collections.deque()
        current: _Item | None = None

        def bypass(item: _Item) -> None:
            shard, position, _ = item
            if not self.dropped.get(shard.index, {}).get(number, 0) >> position & 1:
                waiting.append(item)

        def feed() -> Iterator[Any]:
            nonlocal current
            while current is not None:
                given = current
                shard, position, value = given
                yield value
                if current is not given:
                    continue  # the stage has yielded a result, and the loop below has chosen the next input
                dropped = self.dropped[shard.index]
                dropped[number] = dropped.get(number, 0) | 1 << position
                self._use(shard, position)
                while (current := next(items, None)) is not None and current[2] is _USED:
                    bypass(current)

        results = stage(feed())
        for current in items:
            if current[2] is _USED:
                bypass(current)
            elif (result := next(results, _USED)) is not _USED:
                waiting.append((current[0], current[1], result))
            else:
                break
            while waiting:
                yield waiting.popleft()
        yield from waiting

    def _unwrap(self, items: Iterator[_Item]) -> Iterator[Any]:
        for shard, position, value in items:
            if value is not _USED:
                self._use(shard, position)
                yield value
