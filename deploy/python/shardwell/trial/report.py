"""Turns the figures of the ranks into a table and notes."""

from collections.abc import Callable, Iterator, Mapping

from . import Record
from .stores import RANGE_BYTES

Rows = dict[tuple[str, str], Record]  # by phase and path

DIRECT = "direct"  # from the bucket, in parallel ranges
STREAMED = "streamed"  # from the bucket, with one request for each file
MOUNT = "mount"

EPOCH = "epoch"
FIRST_EPOCH = "first epoch"
LATER_EPOCHS = ("second epoch", "third epoch")
UNPACED = "unpaced read"
RESTORE = "restore"
RELOAD = "reload"
SAVE = "save"

BUSY_CPU = 0.8  # of the time of a rank's CPUs
THROTTLED = 0.1  # of the periods of a container's CPU limit
COLD_COPIES = 0.7  # per zone; mounts have counted as little as 0.76 of a cold restore
PREFETCHED_COPIES = 1.5  # of a first epoch; more than this distorts the comparison

COLUMNS = (
    ("Utilization", "utilization", "{:.0%}"),
    ("Seconds", "seconds", "{:.1f}"),
    ("GB/s/node", "gb_per_s_per_node", "{:.3f}"),
    ("Files/s/node", "files_per_s_per_node", "{:.1f}"),
    ("Daemon cores/node", "daemon_cores_per_node", "{:.2f}"),
    ("Origin copies", "origin_copies", "{:.2f}"),
    ("Requests", "origin_requests", "{:,}"),
    ("Cross-zone GB", "cross_zone_gb", "{:.2f}"),
)


def lacks_cpu(rank: Mapping[str, float]) -> bool:
    busy = rank["busy"] > BUSY_CPU * (rank["busy"] + rank["idle"])
    return busy or rank.get("nr_throttled", 0) > THROTTLED * rank.get("nr_periods", 0)


def row(phase: str, path: str, ranks: list[Record]) -> Record:
    """Combine the ranks' figures: seconds, bytes, the share completed, and the growth of phases.counters_of."""
    nodes = {rank["node"]: rank for rank in ranks}.values()
    mounts = {rank["mount"]: rank for rank in ranks}.values()
    seconds = max(rank["seconds"] for rank in ranks)
    total = sum(rank["bytes"] for rank in ranks)
    result = {
        "phase": phase,
        "path": path,
        "bytes": total,
        "completed": min(rank.get("share", 1) for rank in ranks),
        "seconds": max(rank["seconds"] / rank.get("share", 1) for rank in ranks),
        "gb_per_s_per_node": total / 1e9 / seconds / len(nodes),
        "cpu_bound": any(map(lacks_cpu, ranks)),
    }
    if "utilization" in ranks[0]:
        result["utilization"] = min(rank["utilization"] for rank in ranks)
    if phase not in (RESTORE, RELOAD, SAVE):
        result["files_per_s_per_node"] = sum(rank["files"] for rank in ranks) / seconds / len(nodes)
    if phase != SAVE:
        distinct = total / len(nodes) if phase in (RESTORE, RELOAD) else total
        result["origin_bytes"] = total
        if path == MOUNT:  # the mounts miss abandoned requests, and the nodes miss owners on which no rank runs
            for_mounts = sum(mount["origin"] for mount in mounts)
            result["origin_bytes"] = max(for_mounts, sum(node["fetched"] for node in nodes))
        if all("requests" in rank for rank in ranks):
            result["origin_requests"] = round(sum(each["requests"] for each in (mounts if path == MOUNT else ranks)))
        result["origin_copies"] = result["origin_bytes"] / max(1, distinct)
    if path == MOUNT:
        result["daemon_cores_per_node"] = sum(node["daemon"] / node["clock"] for node in nodes) / len(nodes)
        result["cross_zone_gb"] = sum(node["cross_zone"] for node in nodes) / 1e9
    return result


def cached_share(result: Mapping[str, float]) -> float:
    return min(1, result["zone_cache_bytes"] / result["dataset_bytes"]) if result["dataset_bytes"] else 1


def warm_phases(result: Record, rows: Rows) -> list[str]:
    """Return the phases that should have found an empty cache, but did not."""
    cold = {FIRST_EPOCH: COLD_COPIES, RESTORE: COLD_COPIES * result["zones"]}
    return [phase for phase in cold if (phase, MOUNT) in rows and rows[phase, MOUNT]["origin_copies"] < cold[phase]]


def notes(result: Record, rows: Rows) -> Iterator[str]:
    """Yield a sentence for each thing that distorts a figure."""

    def names(condition: Callable[[Record], bool]) -> str:
        return ", ".join(f"{phase} ({path})" for (phase, path), row in rows.items() if condition(row))

    for phase in warm_phases(result, rows):
        yield f"The cache was already warm for the {phase}. A cold one would be slower."
    busy = names(lambda row: row["cpu_bound"])
    if busy:
        yield f"A node was short of CPU time in: {busy}."
    stopped = names(lambda row: row["completed"] < 1)
    if stopped:
        yield f"These reached their time limit, and their seconds are extrapolated: {stopped}."
    if result.get("sample_is_short"):
        yield "There was too little data for --seconds, so the wait for the first batch weighs more."
    if (FIRST_EPOCH, MOUNT) not in rows:
        return
    copies = rows[FIRST_EPOCH, MOUNT]["origin_copies"]
    if copies > PREFETCHED_COPIES:
        yield (
            f"The first epoch fetched {copies:.1f} times the sample, because Shardwell prefetches for a whole epoch. "
            "To compare fairly, use more --seconds or a smaller --data directory."
        )
    if result["sample_bytes"] / result["nodes"] < result["node_memory_bytes"]:
        yield "The sample fits in the page cache, so the later epochs and the unpaced read do not test the cache disks."
    if cached_share(result) < 1:
        yield f"The cache holds at most {cached_share(result):.0%} of the dataset. The verdict allows for that."
    if not result["dataset_is_listed"]:
        capacity = result["zone_cache_bytes"] / 1e9
        yield f"The dataset's full size is unknown. Beyond {capacity:,.1f} GB, later epochs approach the first."


def baselines(result: Record) -> list[str]:
    """Describe the ways in which the trial has read the bucket without a cache."""
    clients = {
        DIRECT: f"up to {result['ranges_per_worker']} parallel ranges of {RANGE_BYTES >> 20} MiB",
        STREAMED: "one whole file at a time",
    }
    used = {row["path"] for row in result["rows"]}
    return [f'Baseline "{path}": boto3, each worker reading {how}' for path, how in clients.items() if path in used]


def text(result: Record) -> str:
    heading = "Nodes: {nodes}, ranks: {ranks}"
    if not result["direct_only"]:
        heading += ", zones: {zones}"
    if "demand_gb_per_s_per_node" in result:
        heading += ", demand: {demand_gb_per_s_per_node:.3f} GB/s/node"
    keys = {key for row in result["rows"] for key in row}
    if not result.get("small_files"):
        keys.discard("files_per_s_per_node")
    columns = [(title, key, form) for title, key, form in COLUMNS if key in keys]
    lines = [heading.format(**result), *result["baselines"], ""]
    lines.append("  ".join([" " * 22, *(title for title, _, _ in columns)]))
    for row in result["rows"]:
        cells = [(form.format(row[key]) if key in row else "-").rjust(len(title)) for title, key, form in columns]
        lines.append("  ".join([f"{row['phase']:14}{row['path']:8}", *cells]))
    if result["notes"]:
        lines += ["", *("Note: " + note for note in result["notes"])]
    return "\n".join([*lines, "", result["verdict"]])
