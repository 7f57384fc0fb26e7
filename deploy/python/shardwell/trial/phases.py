"""Checks the input, and runs each phase from the bucket and through the mount."""

from __future__ import annotations

import argparse
import collections
import contextlib
import itertools
import math
import os
import random
import socket
import sys
import time
from collections.abc import Callable, Iterator

from . import File, Record, Stream, TrialError, job, report
from .group import Group
from .stores import Bucket, Directory, Store

MAX_FILES = 200_000  # S3 lists these in about half a minute
SHARD_BYTES = 128_000_000  # of generated data
CHECKPOINT_FILES = 8  # of a generated checkpoint, at most
OVERTIME_SECONDS = 60  # a slow phase ends this long after --seconds
UNPACED_SECONDS = 30  # at most
PROGRESS_SECONDS = 5
CREDENTIALS_ADVICE = "give the trial credentials, and AWS_ENDPOINT_URL unless the bucket is on AWS"


class Location:
    """A directory in a mount, or one file there, and the same place in its bucket."""

    def __init__(self, option: str, path: str) -> None:
        self.label = f"--{option} {path}"
        path = os.path.realpath(path)
        if not os.path.exists(path):
            raise TrialError(f"{self.label} does not exist; give a path in a Shardwell mount")
        self.file = None
        if not os.path.isdir(path):
            if option != "checkpoint":
                raise TrialError(f"{self.label} is a file; give a directory")
            path, self.file = os.path.split(path)
        self.mount = Directory(path)
        self.bucket = Bucket(self.mount.uri())

    @contextlib.contextmanager
    def checking(self, action: str, advice: str = CREDENTIALS_ADVICE) -> Iterator[None]:
        try:
            yield
        except Exception as err:
            raise TrialError(f"{self.label}: cannot {action}: {err}; {advice}") from err

    def files(self, limit: int) -> list[File]:
        with self.checking(f"read {self.bucket.uri} directly"):
            if self.file:
                files = [(self.file, self.bucket.size(self.file))]
            else:
                files = list(itertools.islice(self.bucket.files(), limit))
            if files and self.bucket.size(files[0][0]):
                return files
        raise TrialError(f"{self.label} is empty; give a path with data")


def first_given(*places: Location | None) -> Location:
    """Return the first of the locations that the user has given. Parsing the options ensures that there is one."""
    return next(place for place in places if place)


def cpu_counters() -> dict[str, float]:
    """Return the busy and idle ticks of this process's CPUs, and the throttled and all periods of its container."""
    counters: dict[str, float] = collections.defaultdict(float)
    own = {f"cpu{number}" for number in os.sched_getaffinity(0)}
    with open("/proc/stat") as lines:
        for name, *fields in map(str.split, lines):
            if name in own:
                user, nice, system, idle, io_wait, *others = map(int, fields[:8])
                counters["busy"] += user + nice + system + sum(others)
                counters["idle"] += idle + io_wait
    for path in ("/sys/fs/cgroup/cpu.stat", "/sys/fs/cgroup/cpu/cpu.stat"):
        with contextlib.suppress(OSError), open(path) as lines:
            counters.update({name: int(n) for name, n in map(str.split, lines) if name.startswith("nr_")})
    return counters


def counters_of(mount: Directory) -> dict[str, float]:
    status = mount.status()
    counters = cpu_counters()
    counters["clock"] = time.monotonic()
    counters["origin"] = int(status["total"]["originBytes"])
    counters["fetched"] = int(status["node"]["originBytes"])
    counters["daemon"] = status["node"]["cpuSeconds"]
    counters["cross_zone"] = int(status["node"]["crossZoneBytes"])
    return counters


def arrange(members: list[Record]) -> list[Record]:
    """Return the nodes with their ranks, from what each rank has found. It raises the first rank's error."""
    nodes: dict[str, Record] = {}
    members.sort(key=lambda member: member["rank"])
    for member in members:
        if "error" in member:
            raise TrialError(member["error"])
        if member["input"] != members[0]["input"]:
            raise TrialError(f"ranks 0 and {member['rank']} differ in their options or mounts; give all the same")
        node = nodes.setdefault(member["node"]["id"], dict(member["node"], ranks=[]))
        node["ranks"].append(member["rank"])
    return list(nodes.values())


def by_zone(nodes: list[Record]) -> dict[str, list[Record]]:
    zones = collections.defaultdict(list)
    for node in nodes:
        zones[node["zone"]].append(node)
    return zones


def reader_before(rank: int, zone: list[Record], turns: int) -> int:
    """Return the rank that is that many nodes away in a zone. Reading its shards stands for a new shuffle."""
    ranks: list[int] = [other for node in zone for other in node["ranks"]]
    shift = turns * max(len(node["ranks"]) for node in zone)
    return ranks[(ranks.index(rank) + shift) % len(ranks)]


class Trial:
    """One rank's part of a trial. Call clean_up after run, however that ends."""

    def __init__(self, options: argparse.Namespace, group: Group) -> None:
        self.options = options
        self.group = group
        self.limit_seconds = options.seconds + OVERTIME_SECONDS
        self.batch_bytes: int = math.ceil(options.demand * 1e6 * job.STEP_SECONDS)
        self.batches = math.ceil(round(options.seconds / job.STEP_SECONDS, 6) / options.workers)  # per worker
        self.save_bytes = math.ceil(options.save_mb * 1e6)
        self.data: Location | None = None
        self.checkpoint: Location | None = None
        self.scratch: Location | None = None
        self.created: list[tuple[Store, str]] = []
        self.rows: list[Record] = []
        self.last_progress = 0.0

    def say(self, text: str) -> None:
        self.last_progress = time.monotonic()
        if self.group.rank == 0:
            print("trial:", text, file=sys.stderr, flush=True)

    def run(self) -> Record:
        """Return the input of report.conclude."""
        self.say("checking the input")
        self.name = self.group.on_first(lambda: "shardwell-trial-" + os.urandom(6).hex())
        self.own_prefix = f"{self.name}-{self.group.rank}-"
        self.nodes = self.group.agree(self.inspect(), arrange)
        self.node = next(node for node in self.nodes if self.group.rank in node["ranks"])
        sample, checkpoint = self.group.on_first(self.select)
        if self.scratch:
            self.say(f"temporary files are {self.scratch.bucket.uri}{self.name}-*")
        sample = sample or self.generate_sample(first_given(self.scratch))
        if self.scratch and not checkpoint:
            checkpoint = self.generate_checkpoint(self.scratch)
        sample_bytes = self.read_sample(sample)
        if checkpoint:
            self.restore(checkpoint)
        if self.scratch:
            self.save(self.scratch)
        return {
            "nodes": len(self.nodes),
            "ranks": self.group.size,
            "zones": len(by_zone(self.nodes)),
            "demand_gb_per_s_per_node": self.options.demand / 1000 * self.group.size / len(self.nodes),
            "sample_bytes": sample_bytes,
            "sample_is_short": sample["batches"] < self.batches,
            "dataset_bytes": sample["listed_bytes"] if self.data else 0,
            "dataset_is_listed": bool(self.data) and sample["listed_files"] < MAX_FILES,
            "zone_cache_bytes": min(int(node["zoneCacheBytes"]) for node in self.nodes),
            "node_memory_bytes": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
            "rows": self.rows,
        }

    def inspect(self) -> Record:
        """Check this rank's paths and permissions, and return its entry for arrange."""
        try:
            if self.options.data:
                self.data = Location("data", self.options.data)
                self.data.files(1)
            if self.options.checkpoint:
                self.checkpoint = Location("checkpoint", self.options.checkpoint)
                self.checkpoint.files(1)
            if self.options.scratch:
                self.scratch = Location("scratch", self.options.scratch)
                self.probe_scratch(self.scratch)
        except TrialError as err:
            return {"rank": self.group.rank, "error": f"on {socket.gethostname()}: {err}"}
        uris = [place and place.bucket.uri for place in (self.data, self.checkpoint, self.scratch)]
        return {
            "rank": self.group.rank,
            "node": first_given(self.data, self.scratch).mount.status()["node"],
            "input": [*uris, self.batch_bytes, self.batches, self.options.workers, self.save_bytes],
        }

    def probe_scratch(self, scratch: Location) -> None:
        if not os.access(scratch.mount.path, os.W_OK):
            raise TrialError(f"{scratch.label} is not writable; give a directory in a writable mount")
        with scratch.checking(f"write and delete in {scratch.bucket.uri} directly"):
            scratch.bucket.remove(self.own_prefix + "probe")  # create nothing that cannot be deleted
            self.create(scratch.bucket, "probe", 1)
        with scratch.checking("save a file", "run `shardwell doctor --writable`"):
            self.create(scratch.mount, "mount-probe", 1)

    def select(self) -> tuple[Record | None, list[File] | None]:
        """Return a sample of the user's data and the files of the user's checkpoint. Either may be None."""
        sample = checkpoint = None
        rank_bytes = self.options.workers * self.batches * self.batch_bytes
        checkpoint_bytes = 0
        if self.data:
            sample = self.sample_of(self.data.files(MAX_FILES))
            rank_bytes = sum(map(job.length_of, sample["streams"])) / self.group.size
        if self.scratch:
            rank_bytes += 2 * self.save_bytes  # staged and cached
            checkpoint_bytes = min(CHECKPOINT_FILES, self.group.size) * self.save_bytes
        if self.checkpoint:
            checkpoint = self.checkpoint.files(MAX_FILES)
            checkpoint_bytes = sum(size for _, size in checkpoint)
        for zone in by_zone(self.nodes).values():
            need = (checkpoint_bytes + rank_bytes * sum(len(node["ranks"]) for node in zone)) / len(zone)
            free = min(int(node["freeCacheBytes"]) for node in zone)
            if need > free and not self.options.allow_eviction:
                raise TrialError(
                    f"the trial would cache {need / 1e9:.3g} GB per node, and one has {free / 1e9:.3g} GB free; "
                    "use fewer --seconds, a smaller --save-mb or --checkpoint, or add --allow-eviction"
                )
        return sample, checkpoint

    def sample_of(self, files: list[File]) -> Record:
        random.shuffle(files)  # so that another trial on a large dataset starts cold too
        count = self.group.size * self.options.workers
        streams = job.deal(files, count, self.batches * self.batch_bytes)
        batches = min(self.batches, min(map(job.length_of, streams)) // self.batch_bytes)
        if batches == 0:
            raise TrialError(
                f"{len(files)} files cannot give each of {count} workers a batch of {self.batch_bytes / 1e6:g} MB; "
                "use more data, fewer --workers or a lower --demand"
            )
        listed_bytes = sum(size for _, size in files)
        return {"streams": streams, "batches": batches, "listed_files": len(files), "listed_bytes": listed_bytes}

    def create(self, store: Store, suffix: str, size: int) -> File:
        name = self.own_prefix + suffix
        self.created.append((store, name))
        store.write(name, size)
        return name, size

    def generate_sample(self, scratch: Location) -> Record:
        """Upload shards directly, which leaves the cache cold."""
        rounds = math.ceil(self.batches * self.batch_bytes / SHARD_BYTES)
        size = math.ceil(self.batches * self.batch_bytes / rounds)
        deadline = time.monotonic() + self.limit_seconds
        files: list[File] = []
        for done in range(rounds):
            self.say(f"generating shards: {done / rounds:.0%}")
            for _ in range(self.options.workers):
                files.append(self.create(scratch.bucket, f"{len(files)}.tar", size))
            if self.group.on_first(lambda: time.monotonic() > deadline):
                break
        return self.group.agree(files, lambda lists: self.sample_of(list(itertools.chain(*lists))))

    def generate_checkpoint(self, scratch: Location) -> list[File]:
        self.say("generating a checkpoint")
        file = None
        if self.group.rank < CHECKPOINT_FILES:
            file = self.create(scratch.bucket, "model.pt", self.save_bytes)
        return self.group.agree(file, lambda files: sorted(map(tuple, files)))

    def measure(self, phase: str, place: Location, path: str, load: Callable[[Store], Record]) -> Record:
        """Add and return a row. load(store) returns this rank's figures; see report.row."""
        self.say(f"{phase}, {path}")
        before = counters_of(place.mount)
        self.group.barrier()
        figures = load(place.mount if path == report.MOUNT else place.bucket)
        self.group.barrier()
        used = {name: value - before[name] for name, value in counters_of(place.mount).items()}
        figures.update(used, node=self.node["id"], mount=f"{self.node['id']}/{os.stat(place.mount.path).st_dev}")
        self.rows.append(self.group.agree(figures, lambda ranks: report.row(phase, path, ranks)))
        return self.rows[-1]

    def read_sample(self, sample: Record) -> int:
        """Run the epochs and the unpaced reads, and return the bytes of the sample that are cached."""
        place = first_given(self.data, self.scratch)
        workers: int = self.options.workers
        zone = by_zone(self.nodes)[self.node["zone"]]
        batches: int = sample["batches"]

        def streams(turns: int) -> list[Stream]:
            first = reader_before(self.group.rank, zone, turns) * workers
            return [job.cut(s, 0, batches * self.batch_bytes) for s in sample["streams"][first : first + workers]]

        def progress(step: int) -> None:
            if time.monotonic() > self.last_progress + PROGRESS_SECONDS:
                self.say(f"  step {step + 1} of {batches * workers}")

        def paced(store: Store, turns: int = 0) -> Record:
            durations, done = job.epoch(self.group, store, streams(turns), batches, progress, self.limit_seconds)
            share = len(durations) / (batches * workers)
            return {"seconds": sum(durations), "bytes": done, "share": share, "utilization": job.utilization(durations)}

        def unpaced(store: Store) -> Record:
            seconds, done = job.read(self.group, store, streams(2), UNPACED_SECONDS)
            return {"seconds": seconds, "bytes": done}

        self.measure(report.EPOCH, place, report.DIRECT, paced)
        first_epoch = self.measure(report.FIRST_EPOCH, place, report.MOUNT, paced)
        batches = max(1, int(batches * first_epoch["completed"]))  # the rest is not cached
        self.measure(report.LATER_EPOCH, place, report.MOUNT, lambda store: paced(store, 1))
        for path in report.PATHS:
            self.measure(report.UNPACED, place, path, unpaced)
        return batches * self.batch_bytes * workers * self.group.size

    def restore(self, files: list[File]) -> None:
        """Read the whole checkpoint on every node, in one slice for each of its workers."""
        whole = [(name, 0, size) for name, size in files]
        workers = self.options.workers
        size = math.ceil(job.length_of(whole) / (workers * len(self.node["ranks"])))
        first = self.node["ranks"].index(self.group.rank) * workers
        streams = [job.cut(whole, index * size, (index + 1) * size) for index in range(first, first + workers)]
        want = sum(map(job.length_of, streams))

        def load(store: Store) -> Record:
            seconds, done = job.read(self.group, store, streams, self.limit_seconds)
            return {"seconds": seconds, "bytes": done, "share": max(1, done) / max(1, want)}

        for path in report.PATHS:
            self.measure(report.RESTORE, first_given(self.checkpoint, self.scratch), path, load)

    def save(self, scratch: Location) -> None:
        def load(store: Store) -> Record:
            start = time.monotonic()
            self.create(store, "mount.pt" if store is scratch.mount else "direct.pt", self.save_bytes)
            return {"seconds": time.monotonic() - start, "bytes": self.save_bytes}

        for path in report.PATHS:
            self.measure(report.SAVE, scratch, path, load)

    def clean_up(self) -> None:
        """Delete what this rank has created. It needs no other rank."""
        if not self.scratch or not self.created:
            return
        bucket = self.scratch.bucket
        with self.scratch.checking(f"delete all versions of {bucket.uri}{self.own_prefix}*", "delete them yourself"):
            direct_first = sorted(self.created, key=lambda entry: entry[0] is not bucket)  # the mount may have failed
            versioned = [store.remove(name) for store, name in direct_first]
            if any(versioned):
                bucket.remove_versions(self.own_prefix)
