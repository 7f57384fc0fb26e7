"""A sampler for map-style datasets of small files."""

import itertools
import os
from collections.abc import Iterator, Sequence
from typing import Any, NamedTuple, Self

import torch
import torch.distributed as dist

from . import _fingerprint, _Path, _torchdata, plan
from ._ranks import Ranks
from ._source import Options, Place, Update

# The order is submitted in plans of this many files. A DataLoader takes indexes before its workers open their files,
# so each plan stays in force until the one after the next replaces it.
_PLAN_FILES = 8192


class Sampler(torch.utils.data.DistributedSampler):  # or Lightning would split its indexes again
    """A DistributedSampler that tells the mount which files this rank will read.

    paths has the file of each index. It defaults to those in dataset.samples, as ImageFolder has them. The other
    arguments and the order are those of DistributedSampler, but no process group is needed for a single process.

    With shardwell.Loader, each sample is trained on once per epoch, also if the job resumes with other ranks. With
    another loader, the last samples are repeated or dropped so that all ranks get equally many.
    """

    def __init__(
        self,
        dataset: Any,
        num_replicas: int | None = None,
        rank: int | None = None,
        shuffle: bool = True,
        seed: int = 0,
        drop_last: bool = False,
        *,
        paths: Sequence[_Path] | None = None,
    ) -> None:
        if paths is None and not hasattr(dataset, "samples"):
            raise TypeError(f"pass the file of each index as paths, since {type(dataset).__name__} has no samples")
        if paths is None:
            paths = [sample[0] if isinstance(sample, (tuple, list)) else sample for sample in dataset.samples]
        if len(paths) != len(dataset):
            raise ValueError(f"the dataset has {len(dataset)} samples, but there are {len(paths)} paths")
        self.dataset = dataset
        self.paths = [os.fsdecode(path) for path in paths]
        self.shuffle = shuffle
        self.seed = seed
        self.drop_last = drop_last
        self.epoch = 0
        self.selected_epoch: int | None = None  # for a Loader
        order = f"shuffled with seed {seed}" if shuffle else "in order"
        self.identity = f"{len(paths)} files named {_fingerprint(self.paths)}, {order}"
        self._num_replicas = num_replicas
        self._rank = rank

    def set_epoch(self, epoch: int) -> None:
        """Select the order. Every rank must pass the same epoch."""
        self.epoch = epoch
        self.selected_epoch = epoch

    def place(self, default: tuple[int, int] | None = None) -> tuple[int, int]:
        """Return this process's rank and the number of ranks."""
        if default is None and dist.is_available() and dist.is_initialized():
            default = dist.get_rank(), dist.get_world_size()
        rank, ranks = default or (int(os.environ.get("RANK", 0)), int(os.environ.get("WORLD_SIZE", 1)))
        rank = rank if self._rank is None else self._rank
        ranks = ranks if self._num_replicas is None else self._num_replicas
        if not 0 <= rank < ranks:
            raise ValueError(f"rank {rank} is not one of {ranks} replicas")
        return rank, ranks

    @property
    def rank(self) -> int:
        return self.place()[0]

    @property
    def num_replicas(self) -> int:
        return self.place()[1]

    def order(self, epoch: int) -> Any:
        """Return a tensor of all indexes in the order of an epoch."""
        if not self.shuffle:
            return torch.arange(len(self.paths), device="cpu")
        return torch.randperm(len(self.paths), generator=torch.Generator().manual_seed(self.seed + epoch), device="cpu")

    def planned(self, indexes: list[int], rank: int) -> Iterator[int]:
        """Yield indexes, and submit their files ahead of them."""
        for number, part in enumerate(itertools.batched(indexes, _PLAN_FILES, strict=False)):
            plan((self.paths[index] for index in part), f"{rank}/{id(self):x}/{number % 2}")
            yield from part

    def __len__(self) -> int:
        _, ranks = self.place()
        return len(self.paths) // ranks if self.drop_last else -(-len(self.paths) // ranks)

    def __iter__(self) -> Iterator[int]:
        return _Indexes(self)


class _Indexes:
    """One rank's pass. StatefulDataLoader saves the state that it had when the delivered batch was drawn."""

    def __init__(self, sampler: Sampler) -> None:
        self._sampler = sampler
        self._rest: Iterator[int] | None = None
        self._count = 0
        self._saved: dict[str, Any] | None = None
        self._is_discarded = False  # the loader has loaded an epoch that has ended

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> int:
        if self._rest is None:
            self._rest = self._start()
        index = next(self._rest)
        self._count += 1
        return index

    def _setup(self) -> str:
        return f"{self._sampler.identity}, for {self._sampler.place()[1]} ranks in epoch {self._sampler.epoch}"

    def _start(self) -> Iterator[int]:
        sampler = self._sampler
        saved = self._saved
        if saved is not None and self._count > 0 and saved["setup"] != self._setup() and not self._is_discarded:
            raise ValueError(f"the state is for {saved['setup']}, not {self._setup()}; see shardwell.Loader")
        self._saved = None
        rank, ranks = sampler.place()
        positions = torch.arange(len(sampler), device="cpu")[self._count :] * ranks + rank
        indexes = sampler.order(sampler.epoch)[positions % max(1, len(sampler.paths))]
        return sampler.planned(indexes.tolist(), rank)

    def state_dict(self) -> dict[str, Any]:
        return self._saved or {"setup": self._setup(), "count": self._count}

    def load_state_dict(self, state: dict[str, Any]) -> None:
        self._saved = state
        self._count = state["count"]
        self._is_discarded = _torchdata.loads_ended_epoch()
        self._rest = None


class Progress(NamedTuple):
    """How many indexes at the start of an epoch's order have been used."""

    count_used: int = 0
    checksum: int = 0  # of that order, which another version of torch might not repeat


class _Work(NamedTuple):
    place: Place
    label: int  # the process's rank in the job
    epoch: int
    indexes: list[int]
    share: int  # number of indexes, with those that drop_last omits


class IndexSource:
    """Implements Source for a map-style dataset. Rank r of n takes every nth of the unused indexes."""

    def __init__(self, dataset: Any, options: Options, sampler: Sampler) -> None:
        if not isinstance(sampler, Sampler):
            raise TypeError(f"shardwell.Loader needs a shardwell.Sampler, not {type(sampler).__name__}")
        if sampler.drop_last:
            raise ValueError("shardwell.Loader gives all ranks equal steps, so its sampler needs no drop_last")
        if len(dataset) != len(sampler.paths):
            raise ValueError("the sampler was made for another dataset")
        self._dataset = dataset
        self._options = options
        self._sampler = sampler
        self._indexes = _Planned(sampler)
        self._loader: Any = None
        self.identity = sampler.identity
        self.settings = {"data": self.identity, "batch size": options.batch_size}
        self.batching = options.batching()

    @property
    def selected_epoch(self) -> int | None:
        return self._sampler.selected_epoch

    @selected_epoch.setter
    def selected_epoch(self, epoch: int | None) -> None:
        self._sampler.selected_epoch = epoch

    def nothing_used(self) -> Progress:
        return Progress()

    def is_complete(self, progress: Progress) -> bool:
        return progress.count_used == len(self._sampler.paths)

    def merge(self, progress: Progress, used: list[Update]) -> Progress:
        counts = [update["count"] for update in used]
        total = sum(counts)
        if counts != [len(range(rank, total, len(counts))) for rank in range(len(counts))]:
            raise ValueError("the ranks have not weighed the same steps")
        return Progress(progress.count_used + total, used[0]["checksum"])

    def encode(self, progress: Progress) -> Any:
        return progress

    def decode(self, value: Any) -> Progress:
        return Progress(*value)

    def deal(self, ranks: Ranks, place: Place, epoch: int, progress: Progress) -> tuple[_Work, Update]:
        if self._sampler.place((place.rank, place.size)) != (place.rank, place.size):
            raise ValueError("pass the data-parallel group to shardwell.Loader, instead of a rank to its sampler")
        progress = ranks.decide("the choice of files", None, lambda reports: [progress] * len(reports))
        order = self._sampler.order(epoch)
        checksum = int((order[:1024] * torch.arange(len(order[:1024]), device="cpu")).sum())
        if progress.count_used and progress.checksum != checksum:
            raise ValueError("this version of torch shuffles differently from the one that saved the state")
        rest = order[progress.count_used :]
        share = rest[place.rank :: place.size].tolist()
        batch_size, _, drop_last = self.batching
        # With drop_last, all ranks drop the same step, so that the used indexes stay a prefix of the order.
        kept = len(rest) // (batch_size * place.size) * batch_size if drop_last and batch_size else len(share)
        return _Work(place, ranks.rank, epoch, share[:kept], len(share)), {"count": 0, "checksum": checksum}

    def batches(self, work: _Work) -> Iterator[tuple[list[Any], Update]]:
        batch_size = self._options.batch_size
        if self._loader is None:
            others = self._options.for_place(work.place, f"{self._sampler.seed}/{work.epoch}")
            self._loader = torch.utils.data.DataLoader(self._dataset, batch_size, sampler=self._indexes, **others)
        self._indexes.work = work
        count = 0
        for batch in self._loader:
            count += batch_size or 1
            yield [batch], {"count": count if count < len(work.indexes) else work.share}
        yield [], {"count": work.share}


class _Planned:
    """The sampler that a Loader gives to its DataLoader."""

    work: _Work

    def __init__(self, sampler: Sampler) -> None:
        self._sampler = sampler

    def __iter__(self) -> Iterator[int]:
        return self._sampler.planned(self.work.indexes, self.work.label)
