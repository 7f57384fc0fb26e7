"""MLPerf Storage's UNet3D and a workload like its RetinaNet, run by DLIO on one node; see proportions.py.

The files have their real sizes. The compute times are longer, so that a small machine can decode them.
"""

import glob
import os
import time

import dlio
from dlio_benchmark.framework.torch_framework import TorchFramework
from workloads.proportions import summarize

DISTINCT_FILES = 4
# The format, DLIO's record length, and the seconds of a step. A JPEG of this many pixels takes 323 kB.
WORKLOADS = {"unet3d": ("npz", 146_600_628, 1.5), "retinanet": ("jpeg", 575_000, 0.2)}


def workload(name, files, batch=1, workers=1):
    extension, length, step_seconds = WORKLOADS[name]
    return dict(
        dataset=dict(format=extension, num_files_train=files, record_length=length, record_length_resize=150_528),
        reader=dict(batch_size=batch, read_threads=workers),
        computation_time=step_seconds,
    )


def generate(root, mib):
    for name, (extension, _, _) in WORKLOADS.items():
        child = os.fork()  # DLIO keeps its settings in singletons
        if child == 0:
            dlio.generate(f"{root}/{name}", workload(name, DISTINCT_FILES))
            os._exit(0)
        os.waitpid(child, 0)
        files = glob.glob(f"{root}/{name}/train/*")
        for i in range(DISTINCT_FILES, (mib << 20) // os.path.getsize(files[0])):
            os.link(files[i % DISTINCT_FILES], f"{root}/{name}/train/link_{i}.{extension}")


class Finished(Exception):
    pass


def steps(job):
    options = job.options
    job.root = options["Roots"][0]
    files = glob.glob(f"{job.root}/train/*")
    settings = workload(options["Loader"], len(files), options["Batch"], options["Workers"])
    step_seconds = settings["computation_time"]
    ready = []

    def compute(*_):
        ready.append(time.monotonic())
        if len(ready) * step_seconds > options["Seconds"]:
            raise Finished
        time.sleep(step_seconds)

    TorchFramework.compute = compute
    start = time.monotonic()
    try:
        dlio.train(job, settings)
    except Finished:
        pass
    needed = len(ready) * options["Batch"] * os.path.getsize(files[0])
    return {**summarize(start, ready, step_seconds), "NeededBytes": needed}
