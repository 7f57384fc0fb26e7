"""Runs one phase of the trial's job, shardwell.trial.job, with each rank on its test host.

job.options is the epochOptions of e2e/bench/trainingrun.go, which changes the cluster between phases.
"""

import concurrent.futures
import contextlib
import functools
import multiprocessing
import os
import time

import boto3  # noqa: F401 (imported once for all ranks)
import torch
import torch.distributed.checkpoint as dcp
from shardwell.trial import job as trial
from shardwell.trial.group import Group, listen
from shardwell.trial.stores import Bucket, Directory

from job import enter_network

SECRET = os.urandom(16)  # the ranks inherit it


class SinglePutBucket(Bucket):
    """The test origin is slow to assemble multipart uploads, which would weaken the baseline."""

    def write(self, name, size):
        self.client.put_object(Bucket=self.bucket, Key=self.prefix + name, Body=bytes(size))


def store_of(location, ranges=1):
    if location.startswith("s3://"):
        return SinglePutBucket(location, ranges)
    return Directory(location)


class Save:
    """Saves in the middle of an epoch. The last step waits for an asynchronous save."""

    def __init__(self, options, rank):
        self.steps = options["Steps"]
        self.size = options["SaveBytes"]
        self.store = store_of(rank["Saves"])
        self.name = rank["Checkpoint"]
        self.state = {"weights": torch.ones(self.size, dtype=torch.uint8)} if options["AsyncSave"] else None
        self.start = self.end = 0

    def on_step(self, step):
        if self.size and step == self.steps // 2:
            self.start = time.monotonic()
            if self.state:
                self.pending = dcp.async_save(self.state, checkpoint_id=f"{self.store.path}/{self.name}", no_dist=True)
                self.pending.add_done_callback(self.finish)
            else:
                self.store.write(self.name, self.size)
                self.finish()
        if self.state and step == self.steps - 1:
            self.pending.result()

    def finish(self, _=None):
        self.end = time.monotonic()


def epoch_of_rank(options, rank, group, store, streams):
    save = Save(options, rank)
    if options["Loader"]:
        streams = trial.trade(group, store, streams)[group.rank]
        store.plan(group.rank, streams)
    durations, _ = trial.epoch(group, store, streams, options["Steps"] // len(streams), save.on_step)
    stalls = [duration - trial.STEP_SECONDS for duration in durations]
    return {
        "Utilization": round(trial.utilization(durations), 3),
        "Seconds": round(sum(durations), 2),
        "SaveSeconds": round(group.agree(save.end - save.start, max), 2),
        "SaveLostSeconds": round(sum(stalls[len(stalls) // 2 :]), 2) if save.size else 0,
        "Stalls": " ".join(f"{step}:{stall:.2f}" for step, stall in enumerate(stalls) if stall > trial.STEP_SECONDS),
    }


def restore_of_rank(options, rank, group, store, streams):
    seconds, done = trial.read(group, store, streams, trial.STALL_SECONDS)
    if done != options["FileBytes"]:
        raise TimeoutError(f"rank {group.rank} restored only {done} bytes")
    return {"Seconds": round(seconds, 3)}


def run_rank(phase, options, port, index):
    rank = options["Ranks"][index]
    parts = [(name, 0, options["FileBytes"]) for name in rank["Files"]]
    streams = [parts[worker :: options["Workers"]] for worker in range(options["Workers"])]
    torch.set_num_threads(1)
    with contextlib.closing(Group(index, len(options["Ranks"]))) as group:
        group.join("127.0.0.1", port, SECRET)  # like a GPU fabric, barriers do not share the storage's links
        enter_network(rank["NetNS"])
        return phase(options, rank, group, store_of(rank["Data"], options["Ranges"]), streams)


def run(phase, job):
    """Return the figures of the slowest rank."""
    count = len(job.options["Ranks"])
    with listen(0) as server:
        port = server.getsockname()[1]
    with concurrent.futures.ProcessPoolExecutor(count, multiprocessing.get_context("fork")) as pool:
        ranks = [pool.submit(run_rank, phase, job.options, port, index) for index in range(count)]
    errors = [rank.exception() for rank in ranks if rank.exception()]
    if errors:
        raise ExceptionGroup("ranks failed", errors)
    return max((rank.result() for rank in ranks), key=lambda figures: figures["Seconds"])


epoch = functools.partial(run, epoch_of_rank)
restore = functools.partial(run, restore_of_rank)
