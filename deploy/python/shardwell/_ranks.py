"""How the processes of a job agree.

They talk through the key-value store of torch.distributed. Unlike a process group of their own, it needs no further
connections, works with every backend, never waits for a GPU, and cannot disturb the order of the job's collectives.
"""

import datetime
import logging
import os
import pickle
import uuid
from collections.abc import Callable, Sequence
from typing import Any

import torch.distributed as dist

_WARN_AFTER = datetime.timedelta(minutes=2)  # starting workers can take a minute
_log = logging.getLogger("shardwell")
_RULE = "every rank must iterate over a shardwell.Loader, and call its state_dict at the same steps"


class Ranks:
    """All processes of a job. Each must call the same methods in the same order."""

    def __init__(self, rank: int = 0, size: int = 1, store: Any = None) -> None:
        self.rank = rank
        self.size = size
        self._store = store
        self._decisions = 0

    @classmethod
    def connect(cls) -> Ranks:
        """Return the processes of the default process group, or this process alone."""
        if not (dist.is_available() and dist.is_initialized()):
            if int(os.environ.get("WORLD_SIZE", 1)) > 1:
                raise RuntimeError("shardwell.Loader needs torch.distributed.init_process_group, since WORLD_SIZE > 1")
            return cls()
        ranks = cls(dist.get_rank(), dist.get_world_size())
        # The store can outlive a restart of the job, so the keys need a new prefix.
        prefix = ranks.broadcast(f"shardwell/{uuid.uuid4().hex}", 0)
        ranks._store = dist.PrefixStore(prefix, dist.group.WORLD.get_group_store())
        return ranks

    def broadcast[T](self, value: T, source: int) -> T:
        """Return the value that the process source passes. This is a collective of the default process group."""
        box = [value]
        if self.size > 1:
            dist.broadcast_object_list(box, source)
        return box[0]

    def decide[Q, A](self, topic: str, report: Q, rule: Callable[[list[Q]], Sequence[A]]) -> A:
        """Send a report to rank 0, where rule turns all reports into an answer for each process, and return ours.

        If rule raises an exception, every process does.
        """
        if self.size == 1:
            return rule([report])[0]
        self._decisions += 1
        store = dist.PrefixStore(str(self._decisions), self._store)
        store.set(f"from/{self.rank}", pickle.dumps((topic, report)))
        if self.rank == 0:
            answers = self._answer(store, topic, rule)
            store.multi_set([f"to/{rank}" for rank in range(self.size)], [pickle.dumps(a) for a in answers])
        answer: A | Exception = pickle.loads(store.get(f"to/{self.rank}"))
        self._leave(store)
        if isinstance(answer, Exception):
            raise answer
        return answer

    def _answer[Q, A](self, store: Any, topic: str, rule: Callable[[list[Q]], Sequence[A]]) -> Sequence[A | Exception]:
        keys = [f"from/{rank}" for rank in range(self.size)]
        try:
            store.wait(keys, _WARN_AFTER)
        except dist.DistStoreError:
            late = next((rank for rank, key in enumerate(keys) if not store.check([key])), None)
            _log.warning("%s is waiting for rank %s; %s", topic, late, _RULE)
        messages = [pickle.loads(value) for value in store.multi_get(keys)]
        try:
            for rank, (other, _) in enumerate(messages):
                if other != topic:
                    raise RuntimeError(f"rank 0 is at {topic}, but rank {rank} at {other}: {_RULE}")
            return rule([report for _, report in messages])
        except Exception as error:
            return [error] * self.size

    def _leave(self, store: Any) -> None:
        """Delete the keys of a decision. Rank 0 leaves last, because the store may end with its process."""
        store.delete_key(f"from/{self.rank}")
        store.delete_key(f"to/{self.rank}")
        if store.add("left", 1) == self.size:
            store.set("all left", b"")
        if self.rank == 0:
            store.wait(["all left"])
            store.delete_key("left")
            store.delete_key("all left")

    def steps(self) -> Steps:
        """Return the step counter for a pass over the data. A decision must precede each call."""
        return Steps(dist.PrefixStore(f"steps/{self._decisions}", self._store) if self.size > 1 else None, self.size)


class Steps:
    """Tells a process that has run out of batches whether the others take another step.

    A process that has a batch sets the step's key and waits for nothing. One that has none waits for that key. The last
    process to run out sets the first missing key to "end".
    """

    def __init__(self, store: Any, size: int) -> None:
        self._store = store
        self._size = size
        self._ran_out = False
        self._is_last = False

    def takes_place(self, step: int, has_batch: bool) -> bool:
        """Report whether any process has a batch for a step. Once has_batch is false, it must stay so."""
        if self._store is None:
            return has_batch
        key = str(step)
        if has_batch:
            self._store.set(key, b"go")
            return True
        if not self._ran_out:
            self._ran_out = True
            self._is_last = self._store.add("out", 1) == self._size
        if self._is_last and not self._store.check([key]):
            self._store.set(key, b"end")
        return bool(self._store.get(key) == b"go")

    def delete(self) -> None:
        """Delete the keys. One process calls this after all have stopped taking steps."""
        if self._store is None:
            return
        self._store.delete_key("out")
        step = 0
        while self._store.delete_key(str(step)):
            step += 1
