"""One epoch of a synchronous job over an unmodified WebDataset pipeline.

A step sleeps in place of the accelerator and ends at a barrier, so one rank's stall stalls all.
job.options is the epochOptions of e2e/bench/trainingrun.go.
"""

import concurrent.futures
import multiprocessing
import os
import subprocess
import time
import zlib

import shardwell
import torch
import torch.distributed.checkpoint as dcp
import webdataset as wds

import workers  # noqa: F401 (imports what DataLoader needs)
from job import enter_network, rng

STEP_SECONDS = 0.1
BARRIER_SECONDS = 45


def check(sample):
    data = sample["bin"]
    if zlib.crc32(data[4:]) != int.from_bytes(data[:4], "big"):
        raise ValueError(f"{sample['__url__']}: sample {sample['__key__']} is damaged")
    return 1


def save(location, data):
    if location.startswith("http:"):
        header = "Content-Type: application/octet-stream"
        command = ["curl", "-fsS", "-X", "PUT", "-H", header, "--data-binary", "@-", location]
        subprocess.run(command, input=data, check=True)
        return
    with open(location, "wb") as f:
        f.write(data)
        f.flush()
        os.fsync(f.fileno())


def start_save(options, location, data):
    """Return a future, which is done unless the save is asynchronous."""
    if options["AsyncSave"]:
        state = {"weights": torch.frombuffer(data, dtype=torch.uint8)}
        return dcp.async_save(state, checkpoint_id=location, no_dist=True)
    done = concurrent.futures.Future()
    done.set_result(save(location, data))
    return done


def run_rank(options, index, state, barrier, stalls, save_seconds):
    rank = options["Ranks"][index]
    enter_network(rank["NetNS"])
    os.environ["RANK"] = str(index)
    torch.set_num_threads(1)
    urls = [f"pipe:curl -fsS {shard}" if shard.startswith("http:") else shard for shard in rank["Shards"]]
    stages = [wds.SimpleShardList(urls), wds.split_by_worker]
    if options["Planned"]:
        stages.append(shardwell.ahead)
    dataset = wds.DataPipeline(*stages, wds.tarfile_to_samples(), wds.map(check))
    loader = torch.utils.data.DataLoader(dataset, batch_size=options["Batch"], num_workers=options["Workers"])
    samples = 0

    def record_save(_):
        save_seconds[index] = time.monotonic() - save_start

    barrier.wait()
    last = time.monotonic()
    for step, batch in enumerate(loader):
        samples += len(batch)
        time.sleep(STEP_SECONDS)
        if state and step == len(stalls) // 2:
            save_start = time.monotonic()
            saved = start_save(options, rank["Checkpoint"], state)
            saved.add_done_callback(record_save)
        if state and step == len(stalls) - 1:
            saved.result()
        barrier.wait()
        now = time.monotonic()
        stalls[step] = now - last - STEP_SECONDS
        last = now
    if samples != options["Samples"]:
        raise ValueError(f"rank {index} read {samples} samples, want {options['Samples']}")


def epoch(job):
    """Return the figures of the slowest rank."""
    options = job.options
    steps = options["Samples"] // options["Batch"]
    state = rng().bytes(options["SaveBytes"])
    barrier = multiprocessing.Barrier(len(options["Ranks"]), timeout=BARRIER_SECONDS)
    stalls = [multiprocessing.RawArray("d", steps) for _ in options["Ranks"]]
    save_seconds = multiprocessing.RawArray("d", len(stalls))
    ranks = [
        multiprocessing.Process(target=run_rank, args=(options, index, state, barrier, own, save_seconds))
        for index, own in enumerate(stalls)
    ]
    for rank in ranks:
        rank.start()
    for index, rank in enumerate(ranks):
        rank.join()
        if rank.exitcode != 0:
            raise RuntimeError(f"rank {index} ended with status {rank.exitcode}")
    slowest = max(stalls, key=sum)
    compute = steps * STEP_SECONDS
    wall = compute + sum(slowest)
    return {
        "Utilization": round(compute / wall, 3),
        "Seconds": round(wall, 2),
        "SaveSeconds": round(max(save_seconds), 2),
        "SaveLostSeconds": round(sum(slowest[steps // 2 :]), 2) if state else 0,
        "Stalls": " ".join(f"{step}:{stall:.2f}" for step, stall in enumerate(slowest) if stall > STEP_SECONDS),
    }
