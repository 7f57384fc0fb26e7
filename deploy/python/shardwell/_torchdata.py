"""What torchdata's StatefulDataLoader is loading.

It gives a dataset only that dataset's part of a state, or nothing. Whether that is safe depends on the rest, which
shows only in the loader's stack frames. A forked worker inherits them.
"""

import inspect
from collections.abc import Iterator
from types import FrameType
from typing import Any


def _frames() -> Iterator[FrameType]:
    frame = inspect.currentframe()
    while frame is not None:
        yield frame
        frame = frame.f_back


def _local(frame: FrameType, name: str) -> Any:
    return frame.f_locals.get(name) if frame.f_globals.get("__name__", "").startswith("torchdata.") else None


def loads_ended_epoch() -> bool:
    """Report whether the state is from after the end of an epoch. The loader then discards the resumed iterator."""
    return any((_local(frame, "next_iter_state") or {}).get("_iterator_finished") for frame in _frames())


def fetcher_state(caller: FrameType | None) -> dict[str, Any] | None:
    """Return the state that the loader is about to give to a new iterator, if caller is the loader's fetcher."""
    while caller is not None and caller.f_globals.get("__name__", "").startswith("torch.utils.data."):
        caller = caller.f_back
    if caller is None:
        return None
    state = _local(caller, "state_dict") or _local(caller, "worker_state") or {}
    fetcher: dict[str, Any] | None = state.get("fetcher_state")
    return fetcher
