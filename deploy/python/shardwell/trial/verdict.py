"""Says what the figures mean for the job: a conclusion, followed by every comparison, favorable or not."""

from collections.abc import Iterator

from . import Record, report
from .report import DIRECT, EPOCH, FIRST_EPOCH, LATER_EPOCHS, MOUNT, RELOAD, RESTORE, SAVE, STREAMED, Rows

GOOD_UTILIZATION = 0.9  # as in MLPerf Storage
# Smaller differences do not justify running a cache.
UTILIZATION_GAIN = 0.05
TIME_FACTOR = 1.5
TIME_GAIN_SECONDS = 5

BASELINE_NAMES = {DIRECT: "with parallel ranges", STREAMED: "with one request per file"}


def direct_epoch(rows: Rows) -> Record:
    """Return the better of the epochs without a cache, or an empty record if none ran."""
    epochs = [row for (phase, _), row in rows.items() if phase == EPOCH]
    return max(epochs, key=lambda row: row["utilization"]) if epochs else {}


def later_utilization(result: Record, rows: Rows) -> list[float]:
    """Return the utilization of each later epoch, if the part of the dataset that exceeds the cache is read cold."""
    missed = direct_epoch(rows) if FIRST_EPOCH in report.warm_phases(result, rows) else rows[FIRST_EPOCH, MOUNT]
    share = report.cached_share(result)
    measured = [rows[phase, MOUNT]["utilization"] for phase in LATER_EPOCHS if (phase, MOUNT) in rows]
    return [1 / (share / cached + (1 - share) / missed["utilization"]) for cached in measured]


def changes(result: Record, rows: Rows) -> Iterator[tuple[bool, str]]:
    """Yield each difference that matters: whether it is a gain, and a clause."""
    warm = report.warm_phases(result, rows)
    if direct_epoch(rows):
        direct = direct_epoch(rows)["utilization"]
        later = later_utilization(result, rows)
        epochs = {} if FIRST_EPOCH in warm else {"the first epoch reaches": rows[FIRST_EPOCH, MOUNT]["utilization"]}
        epochs["later epochs reach" if len(later) == 1 else "the third epoch reaches"] = later[-1]
        for subject, cached in epochs.items():
            if abs(cached - direct) >= UTILIZATION_GAIN:
                yield cached > direct, f"{subject} {cached:.0%} utilization instead of {direct:.0%}"
    for phase, baseline in ((RESTORE, RESTORE), (RELOAD, RESTORE), (SAVE, SAVE)):
        if (phase, MOUNT) in rows:
            before = rows[baseline, DIRECT]["seconds"]
            after = rows[phase, MOUNT]["seconds"]
            short, long = sorted((before, after))
            if long >= max(short * TIME_FACTOR, short + TIME_GAIN_SECONDS):
                name = f"cached {phase}" if phase in warm else phase
                yield after < before, f"a {name} takes {after:.0f} s instead of {before:.0f} s"


def conclusion(result: Record, rows: Rows) -> str:
    gains = " and ".join(text for gain, text in changes(result, rows) if gain)
    losses = " and ".join(text for gain, text in changes(result, rows) if not gain)
    if gains and losses:
        return f"The result is mixed: with Shardwell {gains}, but {losses}."
    if gains:
        return f"Shardwell helps this job: {gains}."
    cost = f" With Shardwell {losses}." if losses else ""
    if not direct_epoch(rows):
        return f"This restore needs no cache at this size.{cost}"
    direct = direct_epoch(rows)["utilization"]
    if direct >= GOOD_UTILIZATION:
        return f"This job needs no cache at this size: it reaches {direct:.0%} utilization from the bucket.{cost}"
    advice = "more --workers"
    if rows[LATER_EPOCHS[0], MOUNT]["cpu_bound"]:
        advice = "more CPUs"
    elif report.cached_share(result) < 1:
        advice = "a larger cache"
    elif result["zones"] > 1:
        advice = "one zone, or a warm-up of each"
    cached = later_utilization(result, rows)[-1]
    return f"Neither the bucket ({direct:.0%} utilization) nor Shardwell ({cached:.0%}) keeps up; try {advice}.{cost}"


def savings(rows: Rows) -> str:
    """Compare the origin's work for the epochs and restores through the mount with that for the same direct reads."""
    pairs = [
        (row, rows[RESTORE, DIRECT] if phase in (RESTORE, RELOAD) else direct_epoch(rows))
        for (phase, path), row in rows.items()
        if path == MOUNT and phase not in (report.UNPACED, SAVE)
    ]
    clauses = []
    for key, scale, unit in (("origin_bytes", 1e6, "MB"), ("origin_requests", 1, "requests")):
        after = round(sum(mount[key] for mount, _ in pairs) / scale)
        # A phase that reached its time limit has read less than its counterpart.
        before = round(sum(direct[key] * mount["bytes"] / max(1, direct["bytes"]) for mount, direct in pairs) / scale)
        difference = f"{before - after:,} saved" if after <= before else f"{after - before:,} more"
        clauses.append(f"{after:,} {unit} instead of {before:,} ({difference})")
    return f"Origin, for these reads together: {'; '.join(clauses)}."


def comparisons(result: Record, rows: Rows) -> Iterator[str]:
    """Yield the lines that every verdict has."""
    warm = dict.fromkeys(report.warm_phases(result, rows), " (already cached)")
    direct = direct_epoch(rows)
    if direct:
        against = f"against {direct['utilization']:.0%} {BASELINE_NAMES[direct['path']]}"
        first = rows[FIRST_EPOCH, MOUNT]["utilization"]
        yield f"First epoch{warm.get(FIRST_EPOCH, '')}: {first:.0%} utilization, {against}."
        later = ", then ".join(f"{value:.0%}" for value in later_utilization(result, rows))
        yield f"Later epochs, shuffled across all ranks: {later}, {against}."
        if result["zones"] > 1:
            yield "  Each zone fills its own cache, so epochs keep missing until every zone has read every shard."
    if (RESTORE, MOUNT) in rows:
        against = f"against {rows[RESTORE, DIRECT]['seconds']:.1f} s {BASELINE_NAMES[DIRECT]}"
        yield f"Restore{warm.get(RESTORE, '')}: {rows[RESTORE, MOUNT]['seconds']:.1f} s, {against}."
        yield "  Every node read the whole checkpoint. A restore by rank gains only from what its zone has cached."
        if (RELOAD, MOUNT) in rows:
            yield f"Reload on the same nodes: {rows[RELOAD, MOUNT]['seconds']:.1f} s."
    else:
        yield "Restore: not measured; add --checkpoint or --scratch."
    yield savings(rows)
    if result.get("reads_writable_mount"):
        yield "  The requests omit the lookups of a writable mount, which can add one or more for each open."
    if direct and report.cached_share(result) < 1:
        yield "  These savings are for the sample. The whole dataset exceeds the cache, and would save a smaller share."


def bucket_alone(rows: Rows) -> Iterator[str]:
    """Yield the verdict of a trial without mounts."""
    direct = direct_epoch(rows)
    if direct:
        reached = f"it reaches {direct['utilization']:.0%} utilization {BASELINE_NAMES[direct['path']]}"
        if direct["utilization"] >= GOOD_UTILIZATION:
            yield f"The bucket keeps up with this job at this size: {reached}."
        else:
            yield f"Reading the bucket is a bottleneck for this job: {reached}."
    if (RESTORE, DIRECT) in rows:
        seconds = rows[RESTORE, DIRECT]["seconds"]
        yield f"Restoring the whole checkpoint on every node takes {seconds:.1f} s {BASELINE_NAMES[DIRECT]}."
    yield "Shardwell was not measured. To compare, repeat the trial with paths in its mounts."


def conclude(result: Record) -> Record:
    """Return the result of a trial with its baselines, its notes and its verdict."""
    rows = {(row["phase"], row["path"]): row for row in result["rows"]}
    if result["direct_only"]:
        lines = list(bucket_alone(rows))
    else:
        lines = [conclusion(result, rows), *comparisons(result, rows)]
    direct = direct_epoch(rows) or rows[RESTORE, DIRECT]
    if direct["cpu_bound"] and direct.get("utilization", 0) < GOOD_UTILIZATION:
        lines[0] += f" This is uncertain, because the direct {direct['phase']} was short of CPU time."
    notes = list(report.notes(result, rows))
    return dict(result, baselines=report.baselines(result), notes=notes, verdict="\n".join(lines))
