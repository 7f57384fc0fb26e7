"""What a Loader needs from a kind of dataset."""

import random
from collections.abc import Iterator
from typing import Any, NamedTuple, Protocol

import torch

from ._ranks import Ranks

# A change of one process's progress. Later values replace earlier ones with the same key.
type Update = dict[Any, Any]


class Place(NamedTuple):
    """A process's position among the data-parallel ranks."""

    rank: int
    size: int
    has_replicas: bool  # other processes may need the same batches


class Options(NamedTuple):
    """The arguments for torch's DataLoader."""

    batch_size: int | None
    others: dict[str, Any]

    def batching(self) -> tuple[int | None, int, bool]:
        """Return the arguments that decide which samples share a batch."""
        return self.batch_size, self.others.get("num_workers", 0), self.others.get("drop_last", False)

    def for_place(self, place: Place, seed: str) -> dict[str, Any]:
        """Return the other arguments. The workers of replicas get equal seeds, for equal augmentations."""
        if not place.has_replicas:
            return self.others
        generator = torch.Generator().manual_seed(random.Random(f"{seed}/{place.rank}").getrandbits(63))
        return {"generator": generator} | self.others


class Source[P](Protocol):
    """A dataset whose progress in an epoch is a P. Only rank 0 has that."""

    identity: str  # a saved progress is valid only for the same identity
    settings: dict[str, Any]  # all processes must have the same
    batching: Any  # replicas must have the same
    selected_epoch: int | None  # set by set_epoch, and cleared by the Loader

    def nothing_used(self) -> P: ...

    def is_complete(self, progress: P) -> bool: ...

    def merge(self, progress: P, used: list[Update]) -> P:
        """Return the sum of the progress at the start of a pass and what each rank has used since."""

    def encode(self, progress: P) -> Any:
        """Return a value for JSON."""

    def decode(self, value: Any) -> P: ...

    def deal(self, ranks: Ranks, place: Place, epoch: int, progress: P) -> tuple[Any, Update]:
        """Return this process's share of the rest of an epoch, and its first Update. All processes call this."""

    def batches(self, work: Any) -> Iterator[tuple[list[Any], Update]]:
        """Yield the updates of a share, each with a list of the one batch that it accounts for, or of none."""
