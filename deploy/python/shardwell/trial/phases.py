"""Checks the input, and runs each phase from the bucket and through the mount."""

import argparse
import collections
import contextlib
import itertools
import math
import os
import random
import socket
import sys
import threading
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
RANGES_PER_RANK = 64  # at 80 MB/s each, these fill 40 Gbit/s
MIN_RANGES = 8  # per worker
SMALL_FILE_BYTES = 1 << 20  # below this mean size, a dataset has one sample in each file
UNLINK_SECONDS = 10  # launchers allow 30 s for the clean-up
CREDENTIALS_ADVICE = "give the trial credentials, and AWS_ENDPOINT_URL unless the bucket is on AWS"


class Location:
    """A directory or one file in a bucket, and the same place in a mount unless the user has given a URI."""

    def __init__(self, option: str, path: str, ranges: int) -> None:
        self.label = f"--{option} {path}"
        self.file = None
        self.mount = None
        if "://" not in path:
            path = os.path.realpath(path)
            if not os.path.exists(path):
                raise TrialError(f"{self.label} does not exist; give a path in a Shardwell mount, or an s3:// URI")
            if not os.path.isdir(path):
                if option != "checkpoint":
                    raise TrialError(f"{self.label} is a file; give a directory")
                path, self.file = os.path.split(path)
            self.mount = Directory(path)
            path = self.mount.uri()
        self.bucket = Bucket(path, ranges)
        if option == "checkpoint" and not self.mount and self.bucket.prefix and not path.endswith("/"):
            with self.checking(f"list {path}"):
                if not any(self.bucket.files()):
                    path, self.file = path.rsplit("/", 1)
                    self.bucket = Bucket(path, ranges)

    def store(self, path: str) -> Store:
        """Return the store for one of the paths in module report."""
        if path == report.MOUNT and self.mount:
            return self.mount
        return Bucket(self.bucket.uri) if path == report.STREAMED else self.bucket

    @contextlib.contextmanager
    def checking(self, action: str, advice: str = CREDENTIALS_ADVICE) -> Iterator[None]:
        try:
            yield
        except Exception as err:
            response = getattr(err, "response", None) or {}  # of an error from boto3
            if response.get("ResponseMetadata", {}).get("HTTPStatusCode") == 404:
                advice = "check the spelling, and AWS_ENDPOINT_URL"
            raise TrialError(f"{self.label}: cannot {action}: {err}; {advice}") from err

    def files(self, limit: int) -> list[File]:
        with self.checking(f"read {self.bucket.uri}{self.file or ''} directly"):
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


def counters_of(store: Store) -> dict[str, float]:
    counters = cpu_counters()
    counters["clock"] = time.monotonic()
    if not isinstance(store, Directory):
        return counters
    status = store.status()
    counters["requests"] = sum(map(int, status["total"]["originRequests"].values()))
    counters["origin"] = int(status["total"]["originBytes"])
    counters["fetched"] = int(status["node"]["originBytes"])
    counters["daemon"] = status["node"]["cpuSeconds"]
    counters["cross_zone"] = int(status["node"]["crossZoneBytes"])
    return counters


def traffic(store: Store, streams: list[Stream], done: int) -> Record:
    """Return the figures of a rank that has read done bytes of its streams."""
    share = done / max(1, sum(map(job.length_of, streams)))
    figures = {"bytes": done, "files": share * sum(map(len, streams))}
    if isinstance(store, Bucket):
        figures["requests"] = share * sum(1 for stream in streams for _ in store.requests(stream))
    return figures


def unlink_in_time(mount: Directory, name: str) -> bool:
    """Delete a file through a mount that may have failed or stalled, and return whether that succeeded."""
    removed = threading.Event()

    def remove() -> None:
        with contextlib.suppress(OSError):
            mount.remove(name)
            removed.set()

    thread = threading.Thread(target=remove, daemon=True)
    thread.start()
    thread.join(UNLINK_SECONDS)
    return removed.is_set()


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


def reader_before(rank: int, zone: list[Record]) -> int:
    """Return a rank on the next node of a zone. Its shards are cached in the zone, but not by the given rank."""
    ranks: list[int] = [other for node in zone for other in node["ranks"]]
    shift = max(len(node["ranks"]) for node in zone)
    return ranks[(ranks.index(rank) + shift) % len(ranks)]


class Trial:
    """One rank's part of a trial. Call clean_up after run, however that ends."""

    def __init__(self, options: argparse.Namespace, group: Group) -> None:
        self.options = options
        self.group = group
        self.limit_seconds = options.seconds + OVERTIME_SECONDS
        self.batch_bytes: int = math.ceil((options.demand or 0) * 1e6 * job.STEP_SECONDS)
        self.batches = math.ceil(round(options.seconds / job.STEP_SECONDS, 6) / options.workers)  # per worker
        self.save_bytes = math.ceil(options.save_mb * 1e6)
        self.ranges = max(MIN_RANGES, RANGES_PER_RANK // options.workers)
        self.paths = [report.DIRECT] if options.direct_only else [report.DIRECT, report.MOUNT]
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
        """Return the input of verdict.conclude."""
        self.say("checking the input")
        self.name = self.group.on_first(lambda: "shardwell-trial-" + os.urandom(6).hex())
        self.own_prefix = f"{self.name}-{self.group.rank}-"
        self.nodes = self.group.agree(self.inspect(), arrange)
        self.node = next(node for node in self.nodes if self.group.rank in node["ranks"])
        # A zone misses the shards that only other zones have read. A third epoch shows the trend.
        self.later_epochs = report.LATER_EPOCHS[: len(by_zone(self.nodes))]
        sample, checkpoint = self.group.on_first(self.select)
        if self.scratch:
            self.say(f"temporary files are {self.scratch.bucket.uri}{self.name}-*")
        if self.options.demand and not sample:
            sample = self.generate_sample(first_given(self.scratch))
        if self.scratch and not checkpoint:
            checkpoint = self.generate_checkpoint(self.scratch)
        about_data = self.read_sample(sample) if sample else {}
        if checkpoint:
            self.restore(checkpoint)
        if self.scratch:
            self.save(self.scratch)
        read = [(self.data or self.scratch) if sample else None, self.checkpoint or self.scratch]
        return {
            "nodes": len(self.nodes),
            "ranks": self.group.size,
            "zones": len(by_zone(self.nodes)),
            "direct_only": self.options.direct_only,
            "ranges_per_worker": self.ranges,
            "reads_writable_mount": any(p and p.mount and os.access(p.mount.path, os.W_OK) for p in read),
            **about_data,
            "rows": self.rows,
        }

    def inspect(self) -> Record:
        """Check this rank's paths and permissions, and return its entry for arrange."""
        try:
            if self.options.data:
                self.data = Location("data", self.options.data, self.ranges)
                self.data.files(1)
            if self.options.checkpoint:
                self.checkpoint = Location("checkpoint", self.options.checkpoint, self.ranges)
                self.checkpoint.files(1)
            if self.options.scratch:
                self.scratch = Location("scratch", self.options.scratch, self.ranges)
                self.probe_scratch(self.scratch)
        except TrialError as err:
            return {"rank": self.group.rank, "error": f"on {socket.gethostname()}: {err}"}
        uris = [place and place.bucket.uri for place in (self.data, self.checkpoint, self.scratch)]
        mount = first_given(self.data, self.scratch, self.checkpoint).mount
        return {
            "rank": self.group.rank,
            "node": mount.status()["node"] if mount else {"id": socket.gethostname(), "zone": ""},
            "input": [*uris, self.paths, self.batch_bytes, self.batches, self.options.workers, self.save_bytes],
        }

    def probe_scratch(self, scratch: Location) -> None:
        if scratch.mount and not os.access(scratch.mount.path, os.W_OK):
            raise TrialError(f"{scratch.label} is not writable; give a directory in a writable mount")
        with scratch.checking(f"write and delete in {scratch.bucket.uri} directly"):
            scratch.bucket.remove(self.own_prefix + "probe")  # create nothing that cannot be deleted
            self.create(scratch.bucket, "probe", 1)
        if scratch.mount:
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
            checkpoint_bytes = min(CHECKPOINT_FILES, self.group.size) * self.save_bytes
        if self.checkpoint:
            checkpoint = self.checkpoint.files(MAX_FILES)
            checkpoint_bytes = sum(size for _, size in checkpoint)
        if self.options.direct_only:
            return sample, checkpoint
        for zone in by_zone(self.nodes).values():
            ranks = sum(len(node["ranks"]) for node in zone)
            data_bytes = rank_bytes * min(self.group.size, ranks * (1 + len(self.later_epochs)))
            saved_bytes = 2 * self.save_bytes * ranks if self.scratch else 0  # staged and cached
            need = (checkpoint_bytes + data_bytes + saved_bytes) / len(zone)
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
        store = place.store(path)
        before = counters_of(store)
        self.group.barrier()
        figures = load(store)
        self.group.barrier()
        used = {name: value - before[name] for name, value in counters_of(store).items()}
        device = os.stat(place.mount.path).st_dev if place.mount else 0
        figures.update(used, node=self.node["id"], mount=f"{self.node['id']}/{device}")
        self.rows.append(self.group.agree(figures, lambda ranks: report.row(phase, path, ranks)))
        return self.rows[-1]

    def read_sample(self, sample: Record) -> Record:
        """Run the epochs and the unpaced reads, and return what the result says about the data."""
        place = first_given(self.data, self.scratch)
        batches: int = sample["batches"]
        streams = [job.cut(stream, 0, batches * self.batch_bytes) for stream in sample["streams"]]
        small_files = sample["listed_bytes"] < SMALL_FILE_BYTES * sample["listed_files"]
        # Parallel ranges win if the bucket limits each response, but their read-ahead can lose if it limits the total.
        direct_paths = [report.STREAMED] if small_files else [report.DIRECT, report.STREAMED]
        for path in direct_paths:
            self.epoch(report.EPOCH, path, streams, batches)
        if place.mount:
            if small_files and self.group.rank == self.node["ranks"][0]:
                self.list_directories(place.mount, streams)
            streams = streams if small_files else self.trade(place.mount, streams)
            first_epoch = self.epoch(report.FIRST_EPOCH, report.MOUNT, streams, batches)
            batches = max(1, int(batches * first_epoch["completed"]))  # the rest is not cached
            streams = [job.cut(stream, 0, batches * self.batch_bytes) for stream in streams]
            for phase in self.later_epochs:
                streams = job.reshuffle(streams, self.name + phase)
                streams = streams if small_files else self.trade(place.mount, streams)
                self.epoch(phase, report.MOUNT, streams, batches)
        own = self.streams_of(reader_before(self.group.rank, by_zone(self.nodes)[self.node["zone"]]), streams)

        def unpaced(store: Store) -> Record:
            seconds, done = job.read(self.group, store, own, UNPACED_SECONDS)
            return dict(traffic(store, own, done), seconds=seconds)

        self.measure(report.UNPACED, place, direct_paths[0], unpaced)
        if place.mount:
            self.measure(report.UNPACED, place, report.MOUNT, unpaced)
        return {
            "demand_gb_per_s_per_node": self.options.demand / 1000 * self.group.size / len(self.nodes),
            "small_files": small_files,
            "sample_bytes": sum(map(job.length_of, streams)),
            "sample_is_short": sample["batches"] < self.batches,
            "dataset_bytes": sample["listed_bytes"] if self.data else 0,
            "dataset_is_listed": bool(self.data) and sample["listed_files"] < MAX_FILES,
            "zone_cache_bytes": min(int(node.get("zoneCacheBytes", 0)) for node in self.nodes),
            "node_memory_bytes": os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"),
        }

    def list_directories(self, mount: Directory, streams: list[Stream]) -> None:
        """List the sample's directories, as a loader does to find its files. Neither side's listing is timed."""
        self.say("listing the mount")
        deadline = time.monotonic() + OVERTIME_SECONDS
        for directory in sorted({os.path.dirname(name) for stream in streams for name, _, _ in stream}):
            with os.scandir(os.path.join(mount.path, directory)) as entries:
                for _ in itertools.islice(entries, MAX_FILES):
                    if time.monotonic() > deadline:
                        return

    def streams_of(self, rank: int, streams: list[Stream]) -> list[Stream]:
        return streams[rank * self.options.workers : (rank + 1) * self.options.workers]

    def trade(self, mount: Directory, streams: list[Stream]) -> list[Stream]:
        """Return the streams of all ranks in the order that shardwell.Loader would give them."""
        by_rank = job.trade(self.group, mount, self.streams_of(self.group.rank, streams))
        return [stream for own in by_rank for stream in own]

    def epoch(self, phase: str, path: str, streams: list[Stream], batches: int) -> Record:
        """Measure a paced epoch over the streams of all ranks, and return its row."""
        own = self.streams_of(self.group.rank, streams)
        steps = batches * len(own)

        def progress(step: int) -> None:
            if time.monotonic() > self.last_progress + PROGRESS_SECONDS:
                self.say(f"  step {step + 1} of {steps}")

        def load(store: Store) -> Record:
            if isinstance(store, Directory):
                store.plan(self.group.rank, own)
            durations, done = job.epoch(self.group, store, own, batches, progress, self.limit_seconds)
            figures = traffic(store, own, done)
            figures.update(seconds=sum(durations), share=len(durations) / steps, utilization=job.utilization(durations))
            return figures

        return self.measure(phase, first_given(self.data, self.scratch), path, load)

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
            return dict(traffic(store, streams, done), seconds=seconds, share=max(1, done) / max(1, want))

        place = first_given(self.checkpoint, self.scratch)
        for path in self.paths:
            self.measure(report.RESTORE, place, path, load)
        if place.mount and not self.options.demand:  # a server loads its model again whenever it restarts
            self.measure(report.RELOAD, place, report.MOUNT, load)

    def save(self, scratch: Location) -> None:
        def load(store: Store) -> Record:
            start = time.monotonic()
            self.create(store, "mount.pt" if store is scratch.mount else "direct.pt", self.save_bytes)
            return {"seconds": time.monotonic() - start, "bytes": self.save_bytes}

        for path in self.paths:
            self.measure(report.SAVE, scratch, path, load)

    def clean_up(self) -> None:
        """Delete what this rank has created. It needs no other rank."""
        if not self.scratch or not self.created:
            return
        bucket = self.scratch.bucket
        mount = self.scratch.mount
        # Only a deletion through the mount tells the nodes to free their cached copies.
        if mount and not all(unlink_in_time(mount, name) for store, name in self.created if store is bucket):
            self.say("the mount does not delete files, so their cached copies stay until their space is needed")
        with self.scratch.checking(f"delete all versions of {bucket.uri}{self.own_prefix}*", "delete them yourself"):
            direct_first = sorted(self.created, key=lambda entry: entry[0] is not bucket)  # the mount may have failed
            versioned = [store.remove(name) for store, name in direct_first]
            if any(versioned):
                bucket.remove_versions(self.own_prefix)
