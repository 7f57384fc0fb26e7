"""Load training data from a Shardwell mount, and tell the mount what to prefetch.

Prefetching is a hint: paths outside a mount are ignored, and so are errors from
the mount. Invalid arguments raise TypeError or ValueError.
"""

import collections
import hashlib
import importlib
import itertools
import os
import platform
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, Literal, overload

if TYPE_CHECKING:
    from ._loader import Loader as Loader
    from ._sampler import Sampler as Sampler
    from ._stages import stage as stage

__all__ = ["prefetch", "plan", "ahead", "plans", "expand"]
__version__ = "0.9.0"

# Must match the daemon's plan ioctl: _IOW('S', 0x50, char[8191]).
_PLAN_BYTES = 8191
_IOC_WRITE = 1 << 31 if platform.machine().startswith(("ppc", "mips")) else 1 << 30
_PLAN_IOCTL = _IOC_WRITE | _PLAN_BYTES << 16 | ord("S") << 8 | 0x50
_SOURCE = "user.shardwell.source"
_PLANS = "user.shardwell.plan"

_MAX_NAMES = 1 << 17  # per plan
_AHEAD = 256  # size of the sliding plan, in shards

type _Path = str | bytes | os.PathLike[str] | os.PathLike[bytes]
type _Shard = _Path | dict[str, Any]  # a dict has its path under "url"

# These names need torch, so they are imported on first use and are not in __all__.
_LAZY = {"Loader": "._loader", "Sampler": "._sampler", "stage": "._stages"}


def __getattr__(name: str) -> Any:
    if name not in _LAZY:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(importlib.import_module(_LAZY[name], __name__), name)


def prefetch(dataset: Any, *, shuffle: bool | Literal["node"] = False) -> Any:
    """Return a copy of a wds.WebDataset or wds.DataPipeline that prefetches its shards.

    A WebDataset without a nodesplitter is also split across ranks. If shuffle is
    true, all shards are permuted before they are split; call set_epoch(epoch) on
    the result before each epoch, as with torch's DistributedSampler. If it is
    "node", each node keeps its shards in every epoch, and they are permuted among
    its ranks. The node is known from LOCAL_RANK and LOCAL_WORLD_SIZE, which torchrun
    sets. Without them, each rank keeps its shards.

    Pass the result to shardwell.Loader, which reads most shards on the node that
    caches them and resumes exactly, or to any DataLoader.

    An unseeded shuffle before a split raises ValueError. So does a missing or
    repeated split, when iteration starts.
    """
    from . import _webdataset

    return _webdataset.prefetch(dataset, shuffle)


@overload
def plan(urls: _Path, rank: int | str | None = None) -> list[str]: ...
@overload
def plan[T: _Shard](urls: Iterable[T], rank: int | str | None = None) -> list[T]: ...
def plan(urls: _Path | Iterable[_Shard], rank: int | str | None = None) -> list[Any]:
    """Submit the shards this process will read, in order, and return them as a list.

    urls is a brace pattern (see expand), or an iterable of paths or of dicts with
    a "url" key. Only the first 131,072 are submitted.

    rank labels the plan, which replaces any earlier plan with that label on the
    same mount. It defaults to $RANK and the DataLoader worker ID.
    """
    shards: list[Any]
    if isinstance(urls, (str, bytes, os.PathLike)):
        shards = expand(urls)
    elif isinstance(urls, dict) or hasattr(urls, "pipeline"):
        raise TypeError("shardwell.plan needs shard paths; for a dataset, use shardwell.prefetch(dataset)")
    else:
        shards = [_check_shard(url) for url in urls]
    try:
        _submit(shards, _label() if rank is None else str(rank))
    except Exception as err:  # a failed hint must not stop training
        _debug(err)
    return shards


def ahead[T: _Shard](shards: Iterable[T]) -> Iterator[T]:
    """Yield shards unchanged, keeping the next 128 to 256 in the mount's plan.

    Place this pipeline stage after shards are shuffled and split, and before
    they are opened. It raises TypeError if it receives samples or open shards.
    """
    return _ahead(shards, None)


def _check_shard[T: _Shard](shard: T) -> T:
    url = shard.get("url") if isinstance(shard, dict) and not shard.keys() & {"__key__", "stream"} else shard
    if not isinstance(url, (str, bytes, os.PathLike)):
        raise TypeError(
            f"expected an unopened shard's path, got {type(shard).__name__}; "
            "for a wds.WebDataset, use shardwell.prefetch(dataset)"
        )
    return shard


def _ahead[T: _Shard](shards: Iterable[T], label: str | None) -> Iterator[T]:
    source = map(_check_shard, shards)
    waiting = collections.deque(itertools.islice(source, _AHEAD))
    plan(waiting, label)
    while waiting:
        yield waiting.popleft()
        if len(waiting) == _AHEAD // 2:
            more = list(itertools.islice(source, _AHEAD - len(waiting)))
            if more:
                waiting.extend(more)
                plan(waiting, label)


def plans(directory: _Path) -> str:
    """Return the progress of each plan on the mount containing directory, one per line."""
    try:
        return os.getxattr(os.fspath(directory), _PLANS).decode("utf-8", "replace")
    except OSError, AttributeError:
        return ""


_RANGE = re.compile(r"(-?[0-9]+|[A-Za-z])\.\.(-?[0-9]+|[A-Za-z])(?:\.\.-?([0-9]+))?\Z")


def expand(template: _Path) -> list[str]:
    """Expand shell-style braces: {000..127}, {0..9..3}, {a..c}, {a,b}. "::" separates patterns."""
    return [name for part in os.fsdecode(template).split("::") for name in _expand(part)]


def _expand(text: str) -> Iterator[str]:
    begin = text.find("{")
    end = _closing(text, begin) if begin >= 0 else -1
    if end < 0:
        yield text
        return
    choices = _choices(text[begin + 1 : end])
    if choices is None:  # literal braces
        for tail in _expand(text[begin + 1 :]):
            yield text[: begin + 1] + tail
        return
    for choice in choices:
        for middle in _expand(choice):
            for tail in _expand(text[end + 1 :]):
                yield text[:begin] + middle + tail


def _closing(text: str, begin: int) -> int:
    """Return the index of the brace matching text[begin], or -1."""
    depth = 0
    for i in range(begin, len(text)):
        depth += {"{": 1, "}": -1}.get(text[i], 0)
        if depth == 0:
            return i
    return -1


def _choices(body: str) -> Iterable[str] | None:
    """Return the expansions of {body}, or None if it is literal text."""
    found = _RANGE.match(body)
    if found and found.group(1).isalpha() == found.group(2).isalpha():
        return _range(found.group(1), found.group(2), int(found.group(3) or 1) or 1)
    parts, depth = [""], 0
    for c in body:
        depth += {"{": 1, "}": -1}.get(c, 0)
        if c == "," and depth == 0:
            parts.append("")
        else:
            parts[-1] += c
    return parts if len(parts) > 1 else None


def _range(first: str, last: str, step: int) -> Iterator[str]:
    """Return the numbers or letters from first to last, inclusive."""
    read: Callable[[str], int] = ord if first.isalpha() else int
    write: Callable[[int], str] = chr if first.isalpha() else str
    padded = any(len(n) > 1 and n.startswith("0") for n in (first.lstrip("-"), last.lstrip("-")))
    width = max(len(first), len(last)) if padded else 0
    direction = -1 if read(last) < read(first) else 1
    return (write(n).zfill(width) for n in range(read(first), read(last) + direction, step * direction))


def _fingerprint(paths: Sequence[str]) -> str:
    """Return a hash of the paths that does not depend on the mount point."""
    top = os.path.commonprefix(paths).rfind("/") + 1
    return hashlib.sha256("\0".join(path[top:] for path in paths).encode(errors="replace")).hexdigest()[:16]


def _label(rank: int | None = None) -> str:
    """Return the default plan label, "RANK" or "RANK.WORKER"."""
    name = os.environ.get("RANK", "") if rank is None else str(rank)
    torch_data = sys.modules.get("torch.utils.data")  # avoid importing torch
    info = torch_data.get_worker_info() if torch_data is not None else None
    return name if info is None else f"{name or 0}.{info.id}"


def _submit(urls: Iterable[_Shard], label: str) -> None:
    by_directory: dict[str, list[bytes]] = {}
    known: dict[str, str | None] = {}
    has_links = None  # judged by the first file, because looking up every name would delay the job
    for url in itertools.islice(urls, _MAX_NAMES):
        try:
            path = _path(url)
            if path is None:
                continue
            top = _mount_root(os.path.dirname(path), known)
            if top is not None and has_links is None:
                has_links = os.path.relpath(os.path.realpath(path), os.path.realpath(top)) != os.path.relpath(path, top)
            if top is not None and has_links:  # the mount knows an open file by the name of the link's target
                path = os.path.realpath(path)
                top = _mount_root(os.path.dirname(path), known)
            if top is not None:
                by_directory.setdefault(top, []).append(os.fsencode(os.path.relpath(path, top)))
        except TypeError, ValueError:
            continue  # not a valid file name
    for top, names in by_directory.items():
        _send(top, names, label)


def _path(shard: _Shard) -> str | None:
    """Return a shard's absolute path, or None if it is not a local file."""
    url = os.fsdecode(shard["url"] if isinstance(shard, dict) else shard)
    if url.startswith("file:"):
        url = url[len("file:") :]
        if url.startswith("//"):
            url = url[2:]
    elif re.match(r"[A-Za-z][A-Za-z0-9+.-]*:", url):
        return None
    return os.path.abspath(url) if url else None


def _mount_root(directory: str, known: dict[str, str | None]) -> str | None:
    """Return the root of the Shardwell mount containing directory, or None."""
    if directory in known:
        return known[directory]
    top = None
    try:
        os.getxattr(directory, _SOURCE)
    except OSError, AttributeError:
        pass
    else:
        parent = os.path.dirname(directory)
        above = _mount_root(parent, known) if parent != directory and not os.path.ismount(directory) else None
        top = above or directory
    known[directory] = top
    return top


def _send(directory: str, names: list[bytes], label: str) -> None:
    import fcntl  # unavailable on Windows

    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        for part in _parts(names, label):
            fcntl.ioctl(fd, _PLAN_IOCTL, bytearray(part.ljust(_PLAN_BYTES, b"\0")))
    finally:
        os.close(fd)


def _parts(names: list[bytes], label: str) -> Iterator[bytes]:
    """Yield the ioctl payloads that encode a plan."""
    printable = "".join(c for c in label if c.isprintable())
    encoded = printable.encode()[:64].decode(errors="ignore").encode()
    text = b"new " + encoded + b"\n"
    for name in names:
        line = name + b"\n"
        if b"\0" in line or line.count(b"\n") > 1 or len(line) > _PLAN_BYTES // 2:
            continue  # cannot be encoded
        if len(text) + len(line) >= _PLAN_BYTES:
            yield text
            text = b"more " + encoded + b"\n"
        text += line
    yield text


def _debug(err: Exception) -> None:
    if os.environ.get("SHARDWELL_DEBUG"):
        sys.stderr.write(f"shardwell: plan: {err!r}\n")
