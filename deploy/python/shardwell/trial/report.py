"""Turns the figures of the ranks into a table, notes and a verdict."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from . import Record

Rows = dict[tuple[str, str], Record]  # by phase and path

DIRECT = "direct"
MOUNT = "mount"
PATHS = (DIRECT, MOUNT)

EPOCH = "epoch"
FIRST_EPOCH = "first epoch"
LATER_EPOCH = "later epoch"
UNPACED = "unpaced read"
RESTORE = "restore"
SAVE = "save"

GOOD_UTILIZATION = 0.9  # as in MLPerf Storage
# Smaller differences do not justify running a cache.
UTILIZATION_GAIN = 0.05
TIME_FACTOR = 1.5
TIME_GAIN_SECONDS = 5

BUSY_CPU = 0.8  # of the time of a rank's CPUs
THROTTLED = 0.1  # of the periods of a container's CPU limit
COLD_COPIES = 0.7  # per zone; mounts have counted as little as 0.76 of a cold restore

COLUMNS = (
    ("Utilization", "utilization", "{:.0%}"),
    ("Seconds", "seconds", "{:.1f}"),
    ("GB/s/node", "gb_per_s_per_node", "{:.3f}"),
    ("Daemon cores/node", "daemon_cores_per_node", "{:.2f}"),
    ("Origin copies", "origin_copies", "{:.2f}"),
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
        "completed": min(rank.get("share", 1) for rank in ranks),
        "seconds": max(rank["seconds"] / rank.get("share", 1) for rank in ranks),
        "gb_per_s_per_node": total / 1e9 / seconds / len(nodes),
        "cpu_bound": any(map(lacks_cpu, ranks)),
    }
    if "utilization" in ranks[0]:
        result["utilization"] = min(rank["utilization"] for rank in ranks)
    if phase != SAVE:
        distinct = total / len(nodes) if phase == RESTORE else total
        # The mounts miss abandoned requests, and the nodes miss owners on which no rank runs.
        fetched = max(sum(mount["origin"] for mount in mounts), sum(node["fetched"] for node in nodes))
        result["origin_bytes"] = fetched if path == MOUNT else total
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
    if result["sample_bytes"] / result["nodes"] < result["node_memory_bytes"]:
        yield "The sample fits in the page cache, so the later epoch and the unpaced read do not test the cache disks."
    busy = names(lambda row: row["cpu_bound"])
    if busy:
        yield f"A node was short of CPU time in: {busy}."
    stopped = names(lambda row: row["completed"] < 1)
    if stopped:
        yield f"These reached their time limit, and their seconds are extrapolated: {stopped}."
    if result["sample_is_short"]:
        yield "There was too little data for --seconds, so the wait for the first batch weighs more."
    if cached_share(result) < 1:
        yield f"The cache holds at most {cached_share(result):.0%} of the dataset. The verdict allows for that."
    if not result["dataset_is_listed"]:
        capacity = result["zone_cache_bytes"] / 1e9
        yield f"The dataset's full size is unknown. Beyond {capacity:,.1f} GB, later epochs approach the first."
    if (RESTORE, MOUNT) not in rows:
        yield "No restore ran. Add --checkpoint or --scratch."


def verdict(result: Record, rows: Rows) -> str:
    direct = rows[EPOCH, DIRECT]["utilization"]
    warm = warm_phases(result, rows)
    missed = direct if FIRST_EPOCH in warm else rows[FIRST_EPOCH, MOUNT]["utilization"]
    share = cached_share(result)
    cached = 1 / (share / rows[LATER_EPOCH, MOUNT]["utilization"] + (1 - share) / missed)
    changes = []  # (whether it is a gain, text)
    if abs(cached - direct) >= UTILIZATION_GAIN:
        changes.append((cached > direct, f"later epochs reach {cached:.0%} utilization instead of {direct:.0%}"))
    for phase in (RESTORE, SAVE):
        if (phase, MOUNT) in rows:
            before, after = (rows[phase, path]["seconds"] for path in PATHS)
            short, long = sorted((before, after))
            if long >= max(short * TIME_FACTOR, short + TIME_GAIN_SECONDS):
                name = f"cached {phase}" if phase in warm else phase
                changes.append((after < before, f"a {name} takes {after:.0f} s instead of {before:.0f} s"))
    gains = " and ".join(text for gain, text in changes if gain)
    losses = " and ".join(text for gain, text in changes if not gain)
    if gains and losses:
        return f"The result is mixed: with Shardwell {gains}, but {losses}."
    if gains:
        return f"Shardwell helps this job: {gains}."
    cost = f" With Shardwell {losses}." if losses else ""
    if direct >= GOOD_UTILIZATION:
        return f"This job needs no cache at this size: it reaches {direct:.0%} utilization from the bucket.{cost}"
    busy = rows[LATER_EPOCH, MOUNT]["cpu_bound"]
    advice = "more CPUs" if busy else "a larger cache" if share < 1 else "more --workers"
    return f"Neither the bucket ({direct:.0%} utilization) nor Shardwell ({cached:.0%}) keeps up; try {advice}.{cost}"


def conclude(result: Record) -> Record:
    """Return the result of a trial with its notes and its verdict."""
    rows = {(row["phase"], row["path"]): row for row in result["rows"]}
    sentence = verdict(result, rows)
    if rows[EPOCH, DIRECT]["cpu_bound"] and rows[EPOCH, DIRECT]["utilization"] < GOOD_UTILIZATION:
        sentence += " This is uncertain, because the direct epoch was short of CPU time."
    return dict(result, notes=list(notes(result, rows)), verdict=sentence)


def text(result: Record) -> str:
    heading = "Nodes: {nodes}, ranks: {ranks}, zones: {zones}, demand: {demand_gb_per_s_per_node:.3f} GB/s/node"
    lines = [heading.format(**result), "", "  ".join([" " * 20, *(title for title, _, _ in COLUMNS)])]
    for row in result["rows"]:
        cells = [(form.format(row[key]) if key in row else "-").rjust(len(title)) for title, key, form in COLUMNS]
        lines.append("  ".join([f"{row['phase']:14}{row['path']:6}", *cells]))
    return "\n".join([*lines, "", *("Note: " + note for note in result["notes"]), "", result["verdict"]])
