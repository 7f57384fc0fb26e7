"""Compare a bucket with its Shardwell mount under the load of a training job.

Run one rank per accelerator, with torchrun or srun. All paths must be in Shardwell mounts of s3://, or all must be
s3:// URIs, which measures the bucket alone. Several ranks need the same TRIAL_SECRET or AWS_SECRET_ACCESS_KEY.
"""

import argparse
import json
import os
import signal
import sys
from collections.abc import Callable, Sequence
from typing import NoReturn

from . import TrialError, report, verdict
from .group import Aborted, Group, launch_settings, shared_secret
from .job import STOP_SIGNALS
from .phases import Trial

DEFAULT_SAVE_MB = 500
MAX_SAVE_MB = 80_000  # boto3 sends a stream in at most 10,000 parts of 8 MiB


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m shardwell.trial", description=__doc__, allow_abbrev=False)
    add = parser.add_argument
    add("--demand", type=float, metavar="MB_PER_S", help="what one rank consumes if it never waits")
    add("--data", metavar="DIR", help="shards or small files to read; without it, shards are generated in --scratch")
    add("--checkpoint", metavar="PATH", help="a file or directory that every node restores; likewise")
    add("--scratch", metavar="DIR", help="a writable directory for saves and generated data")
    add("--save-mb", type=float, metavar="MB", help=f"what each rank saves (default {DEFAULT_SAVE_MB})")
    add("--workers", type=int, default=8, metavar="N", help="reading processes per rank (default 8)")
    add("--seconds", type=float, default=30, metavar="N", help="compute time of an epoch (default 30)")
    add("--allow-eviction", action="store_true", help="run even if other data must leave the cache")
    add("--port", type=int, default=29517, help="where rank 0 awaits the others (default 29517)")
    add("--json", action="store_true", help="print JSON instead of the table")
    options = parser.parse_args(arguments)
    if "" in (options.data, options.checkpoint, options.scratch):
        parser.error("a path is empty")
    if options.demand is None and (options.data or not options.checkpoint):
        parser.error("give --demand to run epochs, or --checkpoint without --data to measure a restore")
    if options.demand is not None and not options.data and not options.scratch:
        parser.error("--demand needs --data, or --scratch to generate data")
    kinds = {"://" in path for path in (options.data, options.checkpoint, options.scratch) if path}
    if len(kinds) > 1:
        parser.error("give only paths in mounts, or only s3:// URIs")
    options.direct_only = kinds.pop()
    if options.direct_only and options.allow_eviction:
        parser.error("--allow-eviction needs paths in mounts")
    if options.save_mb is None:
        options.save_mb = DEFAULT_SAVE_MB
    elif not options.scratch:
        parser.error("--save-mb needs --scratch")
    limits = {"demand": 100_000, "save-mb": MAX_SAVE_MB, "workers": 256, "seconds": 300, "port": 65535}
    for name, most in limits.items():
        value = getattr(options, name.replace("-", "_"))
        if value is not None and not 0 < value <= most:
            parser.error(f"--{name} must be above 0 and at most {most}")
    return options


def handle_signals(handler: Callable[..., None] | signal.Handlers) -> None:
    for number in STOP_SIGNALS:
        signal.signal(number, handler)


def interrupt(*_: object) -> NoReturn:
    handle_signals(signal.SIG_IGN)  # launchers repeat the signal, which must not stop the clean-up
    raise KeyboardInterrupt


def complain(message: object) -> None:
    print("trial: error:", message, file=sys.stderr, flush=True)


def run(options: argparse.Namespace) -> int:
    """Run this rank, and return the exit status."""
    rank, size, host = launch_settings(os.environ)
    group = Group(rank, size)
    trial = Trial(options, group)
    error = None
    try:
        try:
            handle_signals(interrupt)
            trial.say(f"waiting for all ranks ({size})")
            if size > 1:
                group.join(host, options.port, shared_secret(os.environ))
            result = verdict.conclude(trial.run())
        finally:
            handle_signals(signal.SIG_IGN)
        if rank == 0:
            print(json.dumps(result) if options.json else report.text(result), flush=True)
        return 0
    except KeyboardInterrupt:
        error = "interrupted"
        trial.say(error)
        return 130
    except Aborted as err:
        error = str(err)
        if os.environ.get("LOCAL_RANK", os.environ.get("SLURM_LOCALID", "0")) == "0":  # once for each node
            complain(error)
        return 1
    except Exception as err:
        error = str(err) if isinstance(err, TrialError) else f"{type(err).__name__}: {err}"
        if rank:
            error = f"rank {rank}: {error}"
        complain(error)
        return 1
    finally:
        group.close(error)
        trial.clean_up()


if __name__ == "__main__":
    try:
        sys.exit(run(parse(sys.argv[1:])))
    except TrialError as failure:
        complain(failure)
        sys.exit(1)
