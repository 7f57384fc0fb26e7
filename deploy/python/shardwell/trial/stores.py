"""The ways to a file: through a directory, and directly from its bucket, streamed or in parallel ranges."""

import abc
import collections
import concurrent.futures
import contextlib
import io
import itertools
import json
import os
import queue
from collections.abc import Iterator

from .. import plan
from . import File, Part, Record, Stream, TrialError

BLOCK_BYTES = 256 << 10
RANGE_BYTES = 8 << 20  # as in the AWS CLI and the AWS Common Runtime
READ_ATTEMPTS = 3  # of a response that breaks off; boto3 retries the others


class Noise(io.RawIOBase):
    """A stream of size random bytes, which repeat after a MiB."""

    def __init__(self, size: int) -> None:
        self.left = size
        self.block = os.urandom(1 << 20)

    def readable(self) -> bool:
        return True

    def read(self, size: int = -1) -> bytes:
        size = self.left if size < 0 else min(size, self.left)
        self.left -= size
        whole, rest = divmod(size, len(self.block))
        return self.block * whole + self.block[:rest]


class Store(abc.ABC):
    """Files by relative name."""

    @abc.abstractmethod
    def read(self, name: str, offset: int, length: int) -> Iterator[int]:
        """Read a part of a file, and yield the size of each block."""

    @abc.abstractmethod
    def write(self, name: str, size: int) -> None:
        """Store a new file of size random bytes."""

    @abc.abstractmethod
    def remove(self, name: str) -> bool:
        """Delete a file if it exists, and return whether the store reports that it keeps old versions."""

    def read_stream(self, stream: Stream) -> Iterator[int]:
        """Read the parts in order, and yield the size of each block."""
        for name, offset, length in stream:
            for size in self.read(name, offset, length):
                length -= size
                yield size
            if length:
                raise TrialError(f"{name} ends {length} bytes early; use files that do not change")

    def disconnect(self) -> None:
        """Close what a forked process must not share."""


class Directory(Store):
    def __init__(self, path: str) -> None:
        self.path = path

    def read(self, name: str, offset: int, length: int) -> Iterator[int]:
        buffer = memoryview(bytearray(BLOCK_BYTES))
        with open(os.path.join(self.path, name), "rb", buffering=0) as file:
            file.seek(offset)
            while length:
                size = file.readinto(buffer[:length])
                if not size:
                    return
                length -= size
                yield size

    def write(self, name: str, size: int) -> None:
        source = Noise(size)
        with open(os.path.join(self.path, name), "xb") as file:
            try:
                while source.left:
                    file.write(source.read(1 << 20))
                file.flush()
                os.fsync(file.fileno())
            except BaseException:
                self.remove(name)  # or close would wait for the upload
                raise

    def remove(self, name: str) -> bool:
        with contextlib.suppress(FileNotFoundError):
            os.unlink(os.path.join(self.path, name))
        return False

    def plan(self, rank: int, streams: list[Stream]) -> None:
        """Tell the mount the order of each worker's files, as shardwell.Loader does."""
        for worker, stream in enumerate(streams):
            plan([os.path.join(self.path, name) for name, _, _ in stream], f"trial {rank}.{worker}")

    def status(self) -> Record:
        """Return what `shardwell status DIR --json` prints."""
        try:
            status: Record = json.loads(os.getxattr(self.path, "user.shardwell.status"))
        except (OSError, ValueError) as err:
            raise TrialError(f"{self.path} is not in a Shardwell mount; mount the bucket on every node") from err
        return status

    def uri(self) -> str:
        """Return the URI of this directory, which must be in a mount."""
        mount_uri: str = self.status()["uri"]
        with contextlib.suppress(OSError):  # writable mounts lack this attribute
            return os.getxattr(self.path, "user.shardwell.source").decode()
        root = self.path
        while not os.path.ismount(root):
            root = os.path.dirname(root)
        if os.stat(root).st_ino != 1:
            raise TrialError(f"{root} shows only a part of a writable mount; mount it without a subPath")
        return mount_uri.rstrip("/") + self.path[len(root) :]


class Bucket(Store):
    """A prefix in S3, with the credentials and the endpoint that the AWS CLI would use.

    A stream keeps that many ranges in flight, also across files. With one, it reads each part in a single request.
    """

    def __init__(self, uri: str, ranges: int = 1) -> None:
        self.ranges = ranges
        if not uri.startswith("s3://"):
            raise TrialError(f"cannot read {uri} directly; the trial supports only s3://")
        try:
            import boto3
            import botocore.config
        except ImportError as err:
            raise TrialError("direct reads need boto3; run `pip install boto3`") from err
        self.uri = uri.rstrip("/") + "/"
        self.bucket, self.prefix = self.uri[len("s3://") :].split("/", 1)
        endpoint = os.environ.get("AWS_ENDPOINT_URL_S3") or os.environ.get("AWS_ENDPOINT_URL")  # for boto3 < 1.28
        config = botocore.config.Config(
            connect_timeout=5, max_pool_connections=max(10, ranges), retries={"mode": "standard", "max_attempts": 5}
        )
        self.client = boto3.client("s3", endpoint_url=endpoint or None, config=config)

    def disconnect(self) -> None:
        self.client.close()

    def _pages(self, operation: str, start: str = "") -> Iterator[Record]:
        yield from self.client.get_paginator(operation).paginate(Bucket=self.bucket, Prefix=self.prefix + start)

    def files(self) -> Iterator[File]:
        """Yield the name and the size of each file that is neither empty nor hidden."""
        for page in self._pages("list_objects_v2"):
            for item in page.get("Contents", []):
                name = item["Key"][len(self.prefix) :]
                if item["Size"] and all(part and not part.startswith(".") for part in name.split("/")):
                    yield name, item["Size"]

    def size(self, name: str) -> int:
        return int(self.client.head_object(Bucket=self.bucket, Key=self.prefix + name)["ContentLength"])

    def read(self, name: str, offset: int, length: int) -> Iterator[int]:
        last = offset + length - 1
        for attempts_left in reversed(range(READ_ATTEMPTS)):
            reply = self.client.get_object(Bucket=self.bucket, Key=self.prefix + name, Range=f"bytes={offset}-{last}")
            try:
                for block in reply["Body"].iter_chunks(BLOCK_BYTES):
                    offset += len(block)
                    yield len(block)
                return
            except Exception:  # the types depend on the versions of botocore and urllib3
                if not attempts_left:
                    raise

    def requests(self, stream: Stream) -> Iterator[Part]:
        """Yield the ranges that read_stream requests."""
        for name, offset, length in stream:
            step = RANGE_BYTES if self.ranges > 1 else length
            for start in range(0, length, step):
                yield name, offset + start, min(step, length - start)

    def read_stream(self, stream: Stream) -> Iterator[int]:
        if self.ranges == 1:
            yield from super().read_stream(stream)
            return
        with concurrent.futures.ThreadPoolExecutor(self.ranges) as pool:
            downloads = (self._start(pool, part) for part in self.requests(stream))
            window = collections.deque(itertools.islice(downloads, self.ranges))
            while window:
                download, blocks = window.popleft()
                yield from iter(blocks.get, 0)
                download.result()
                window.extend(itertools.islice(downloads, 1))

    def _start(
        self, pool: concurrent.futures.Executor, part: Part
    ) -> tuple[concurrent.futures.Future[None], queue.SimpleQueue[int]]:
        """Start to download a range. The queue receives the size of each block as it arrives, and then 0."""
        blocks: queue.SimpleQueue[int] = queue.SimpleQueue()

        def download() -> None:
            try:
                for size in Store.read_stream(self, [part]):
                    blocks.put(size)
            finally:
                blocks.put(0)

        return pool.submit(download), blocks

    def write(self, name: str, size: int) -> None:
        self.client.upload_fileobj(Noise(size), self.bucket, self.prefix + name)

    def remove(self, name: str) -> bool:
        reply = self.client.delete_object(Bucket=self.bucket, Key=self.prefix + name)
        return bool(reply.get("DeleteMarker"))

    def remove_versions(self, start: str) -> None:
        """Delete all versions of the names that begin with start."""
        for page in list(self._pages("list_object_versions", start)):
            for item in page.get("Versions", []) + page.get("DeleteMarkers", []):
                self.client.delete_object(Bucket=self.bucket, Key=item["Key"], VersionId=item["VersionId"])
