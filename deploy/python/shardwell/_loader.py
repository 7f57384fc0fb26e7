"""A data loader whose ranks take equal steps, and which resumes exactly with any number of ranks and workers."""

import base64
import collections
import copy
import dataclasses
import json
import zlib
from collections.abc import Iterator
from typing import Any, NamedTuple

from ._ranks import Ranks, Steps
from ._sampler import IndexSource
from ._source import Options, Place, Source, Update

_FORMAT = 1
_MAX_UNWEIGHED = 4096  # steps; far more than any loop looks ahead
_FORGOT = "the loop must pass each loss through weigh: for batch, weigh in loader: weigh(loss).backward()"


class Loader:
    """Load a dataset on every rank of a job, so that each sample is trained on once per epoch, also across restarts.

        for batch, weigh in loader:
            weigh(model(batch)).backward()

    All ranks take the same number of steps. One that has run out of samples gets a filler: a copy of an earlier batch,
    for which weigh returns zero. Calling weigh also marks the batch, and all before it, as trained on.

    dataset is a result of shardwell.prefetch, or a map-style dataset with a shardwell.Sampler as sampler. For shards,
    seed selects the order, and local lets the ranks trade shards so that most are read on the node that caches them.
    group is this process's data-parallel process group. Processes with the same rank in their groups get the same
    batches. The other arguments are those of torch's DataLoader.

    Every process of the job must iterate over the loader, and call state_dict at the same steps.
    """

    def __init__(
        self,
        dataset: Any,
        batch_size: int | None = 1,
        *,
        sampler: Any = None,
        seed: int = 0,
        local: bool = True,
        group: Any = None,
        **options: Any,
    ) -> None:
        if options.get("shuffle") or options.get("batch_sampler") is not None:
            raise TypeError("pass shuffle to shardwell.prefetch or shardwell.Sampler; batch_sampler is not supported")
        if not options.get("in_order", True):
            raise ValueError("shardwell.Loader needs in_order=True")
        self._source: Source[Any]
        if sampler is None:
            from ._shard_source import ShardSource  # only shards need webdataset

            self._source = ShardSource(dataset, Options(batch_size, options), seed, local)
        elif seed != 0:
            raise TypeError("pass seed to shardwell.Sampler")
        else:
            self._source = IndexSource(dataset, Options(batch_size, options), sampler)
        self.dataset = dataset
        self._group = group
        self._connection: Ranks | None = None
        self._filler: list[Any] = []  # one batch, once there is one
        self._start = _Start(0, self._source.nothing_used())  # of the first pass
        self._pass: _Pass | None = None  # the latest
        self._weighed_in: _Pass | None = None  # the pass of the latest step that was weighed

    @property
    def epoch(self) -> int:
        """The current epoch, or the next if it has ended. After load_state_dict, it is the one to continue."""
        if self._source.selected_epoch is not None:
            return self._source.selected_epoch
        if self._pass is None:
            return self._start.epoch + self._start.is_complete
        return self._pass.start.epoch + self._pass.has_ended

    def set_epoch(self, epoch: int) -> None:
        """Select the epoch of the next iteration. Without this call, each iteration begins the next one."""
        self._source.selected_epoch = epoch

    def __iter__(self) -> Iterator[tuple[Any, _Weigh]]:
        current = self._begin()
        batches = self._source.batches(current.work)
        try:
            while True:
                batch = current.fetch(batches)
                if current.handed == 0 and not self._filler:
                    self._keep_filler(batch)
                if not current.steps.takes_place(current.handed, has_batch=bool(batch)):
                    break
                current.handed += 1
                current.has_fillers |= not batch
                yield (batch or copy.deepcopy(self._filler))[0], _Weigh(self, current, current.handed, not batch)
                if self._pass is not current:
                    raise RuntimeError("a later iteration or load_state_dict has replaced this iteration")
        finally:
            current.is_closed = True
        self._ranks().decide("the end of an epoch", None, lambda reports: reports)
        current.has_ended = True

    def state_dict(self) -> dict[str, Any]:
        """Return which samples have been weighed. Every process must call this at the same step.

        Only the result on rank 0 has the whole state. It names no rank, worker, node or mount point.
        """
        current = self._pass_in_training()
        start = self._start if current is None else current.start
        if current is self._pass and self._source.selected_epoch not in (None, start.epoch):
            start = self._next_start()
            current = None
        used = None if current is None else current.used()
        whole: dict[str, Any] = {}

        def summarize(reports: list[_Report]) -> list[dict[str, Any]]:
            _check(reports, start)
            if not all(report.weighs for report in reports):
                raise RuntimeError(f"cannot tell which batches were trained on: {_FORGOT}")
            progress = start.progress if used is None else self._source.merge(start.progress, _by_data_rank(reports))
            text = json.dumps([_FORMAT, self._source.identity, start.epoch, self._source.encode(progress)])
            whole.update(progress=base64.b64encode(zlib.compress(text.encode())).decode())
            return [{"epoch": start.epoch, "complete": self._source.is_complete(progress)}] * len(reports)

        weighs = current is None or current.is_tracked(loop_weighs=self._weighed_in is not None)
        return self._ranks().decide("state_dict", self._report(start, weighs, used), summarize) | whole

    def load_state_dict(self, state: dict[str, Any]) -> None:
        """Continue from a result of state_dict. Rank 0 needs the one from rank 0, and the others may get any."""
        if not state.keys() >= {"epoch", "complete"}:
            raise ValueError("this is not the state of a shardwell.Loader")
        progress = self._decode(state) if "progress" in state else None
        self._start = _Start(state["epoch"], progress, is_loaded=True, is_complete=state["complete"])
        self._source.selected_epoch = None
        self._pass = None
        self._weighed_in = None

    def _decode(self, state: dict[str, Any]) -> Any:
        try:
            version, *fields = json.loads(zlib.decompress(base64.b64decode(state["progress"])))
        except (ValueError, zlib.error) as error:
            raise ValueError("the loader's state is damaged") from error
        if version != _FORMAT:
            raise ValueError("the loader's state was saved by a newer version of shardwell")
        identity, epoch, progress = fields
        if identity != self._source.identity:
            raise ValueError(f"the state is for other data: {identity}, not {self._source.identity}")
        if epoch != state["epoch"]:
            raise ValueError("the loader's state has parts of two checkpoints")
        return self._source.decode(progress)

    def _ranks(self) -> Ranks:
        # Lightning, for one, starts the process group after the loader has been made.
        if self._connection is None:
            self._connection = Ranks.connect()
        return self._connection

    def _place(self) -> Place:
        if self._group is None:
            return Place(self._ranks().rank, self._ranks().size, has_replicas=False)
        return Place(self._group.rank(), self._group.size(), has_replicas=True)

    def _report(self, start: _Start, weighs: bool, used: Update | None) -> _Report:
        settings = {"epoch": start.epoch, "number of ranks": self._place().size} | self._source.settings
        return _Report(self._place().rank, settings, self._source.batching, start.is_loaded, weighs, used)

    def _pass_in_training(self) -> _Pass | None:
        """Return the pass of the next step to train on. A loop that looks ahead may have begun a later one."""
        current = self._weighed_in or self._pass
        while current is not None and current.following is not None:
            if current.has_ended and current.weighed < current.handed:
                break
            current = current.following
        return current

    def _next_start(self) -> _Start:
        """Return where an iteration would start now."""
        previous = self._pass
        selected = self._source.selected_epoch
        if previous is not None and (previous.weighed > 0 or previous.has_ended):
            return _Start(previous.start.epoch + 1 if selected is None else selected, self._source.nothing_used())
        start = self._start if previous is None else previous.start  # a program that only peeks uses nothing up
        following = start.epoch + start.is_complete
        epoch = following if selected is None and previous is None else self.epoch
        if start.is_loaded and epoch not in (start.epoch, following):
            raise ValueError(
                f"the state continues with epoch {following}, but set_epoch selected {epoch}; use loader.epoch, "
                "or call set_epoch before saving to give up the rest of an epoch"
            )
        return start if epoch == start.epoch else _Start(epoch, self._source.nothing_used())

    def _begin(self) -> _Pass:
        """Agree on what is left of the epoch, and on who reads it."""
        previous = self._pass
        start = self._next_start()

        def agree(reports: list[_Report]) -> list[None]:
            _check(reports, start)
            if not all(report.weighs for report in reports):
                raise RuntimeError(f"the last epoch had fillers that repeat samples: {_FORGOT}")
            return [None] * len(reports)

        ranks = self._ranks()
        ignored_fillers = previous is not None and previous.has_ended and previous.has_fillers and not self._weighed_in
        ranks.decide("the start of an epoch", self._report(start, not ignored_fillers, None), agree)
        if previous is not None and ranks.rank == 0:
            previous.steps.delete()
        work, used = self._source.deal(ranks, self._place(), start.epoch, start.progress)
        self._source.selected_epoch = None
        self._pass = _Pass(start, work, used, ranks.steps())
        if previous is not None:
            previous.following = self._pass
        return self._pass

    def _keep_filler(self, batch: list[Any]) -> None:
        """Keep a copy of this process's first batch. If any process has none, all take that of another."""
        ranks = self._ranks()
        if ranks.size == 1:
            return

        def find_donor(have: list[bool]) -> list[int | None]:
            return [have.index(True) if any(have) and not all(have) else None] * len(have)

        donor = ranks.decide("the first step", bool(batch), find_donor)
        self._filler = copy.deepcopy(batch if donor is None else ranks.broadcast(batch, donor))


@dataclasses.dataclass(frozen=True)
class _Start:
    """Where a pass starts."""

    epoch: int
    progress: Any  # what earlier passes have used of the epoch; valid only on rank 0
    is_loaded: bool = False  # it comes from load_state_dict
    is_complete: bool = False


class _Report(NamedTuple):
    """What a process tells rank 0."""

    rank: int  # data-parallel
    settings: dict[str, Any]  # equal in all processes
    batching: Any  # equal in the processes of one rank
    is_loaded: bool
    weighs: bool  # the loop calls weigh where that matters
    used: Update | None


def _check(reports: list[_Report], start: _Start) -> None:
    """Raise an error unless the processes agree. start is that of rank 0."""
    first: dict[int, _Report] = {}
    for process, report in enumerate(reports):
        for name, value in reports[0].settings.items():
            if report.settings.get(name) != value:
                raise ValueError(f"the {name} is {value} on rank 0, but {report.settings.get(name)} on rank {process}")
        replica = first.setdefault(report.rank, report)
        if (report.batching, report.used) != (replica.batching, replica.used):
            raise ValueError(
                f"rank {process} has other batches than another process of data-parallel rank {report.rank}; "
                "they need the same batch_size and num_workers, and must weigh the same steps"
            )
    if start.progress is None or (not start.is_loaded and any(report.is_loaded for report in reports)):
        raise ValueError("rank 0 must load the state that state_dict returned on rank 0")


def _by_data_rank(reports: list[_Report]) -> list[Any]:
    used = {report.rank: report.used for report in reports}
    return [used[rank] for rank in range(len(used))]


class _Pass:
    """One iteration over a loader."""

    def __init__(self, start: _Start, work: Any, used: Update, steps: Steps) -> None:
        self.start = start
        self.following: _Pass | None = None
        self.work = work
        self.steps = steps
        self.handed = 0  # steps that the loop has received
        self.weighed = 0  # steps that it has trained on
        self.has_fillers = False
        self.has_ended = False  # all steps have been handed out
        self.is_closed = False  # no more will be
        self._lost_track = False
        self._used = used
        self._pending: collections.deque[tuple[int, Update]] = collections.deque()  # each with the steps that it needs

    def fetch(self, batches: Iterator[tuple[list[Any], Update]]) -> list[Any]:
        """Return a list with the next batch, or an empty one."""
        self.used()
        if len(self._pending) > _MAX_UNWEIGHED:
            self._pending.clear()
            self._lost_track = True
        for batch, update in batches:
            self._pending.append((self.handed + len(batch), update))
            if batch:
                return batch
        return []

    def is_tracked(self, loop_weighs: bool) -> bool:
        """Report whether the result of used says what the loop has trained on."""
        has_only_peeked = self.is_closed and self.handed == 1
        return not self._lost_track and (loop_weighs or self.handed == 0 or has_only_peeked)

    def used(self) -> Update:
        """Return what the weighed steps have used."""
        while self._pending and self._pending[0][0] <= self.weighed:
            self._used.update(self._pending.popleft()[1])
        return self._used


class _Weigh:
    """Marks a step as trained on, and returns its argument, or zero times it if the step's batch is a filler."""

    def __init__(self, loader: Loader, current: _Pass, step: int, is_filler: bool) -> None:
        self._loader = loader
        self._pass = current
        self._step = step
        self._is_filler = is_filler

    def __call__(self, value: Any) -> Any:
        if self._step > self._pass.weighed:
            self._pass.weighed = self._step
            self._loader._weighed_in = self._pass
        return value * 0 if self._is_filler else value
