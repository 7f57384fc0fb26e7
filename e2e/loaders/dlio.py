"""Runs DLIO, the generator of MLPerf Storage, for one epoch. Each node is a separate job of one rank."""

import multiprocessing.sharedctypes
import sys
import tempfile
import types

import dftracer.python
import mpi4py

mpi4py.rc.initialize = False  # MPI does not survive a fork
# This module imports TensorFlow for a profiler that stays off.
sys.modules["dlio_benchmark.profiler.tf_profiler"] = types.SimpleNamespace(TFProfiler=None)
sys.modules["dftracer.logger"] = dftracer.python  # the name under which DLIO imports it

import dlio_benchmark.checkpointing.pytorch_checkpointing  # noqa: E402 (imported on first use)
import dlio_benchmark.data_loader.torch_data_loader  # noqa: E402
import dlio_benchmark.framework.torch_framework  # noqa: E402, F401
from dlio_benchmark.main import DLIOBenchmark  # noqa: E402
from dlio_benchmark.reader.image_reader import ImageReader  # noqa: E402
from dlio_benchmark.reader.npz_reader import NPZReader  # noqa: E402
from dlio_benchmark.utils.utility import DLIOMPI  # noqa: E402

import workers  # noqa: E402, F401 (imports what DataLoader needs)
from job import digest  # noqa: E402


def run(root, workflow, dataset, reader, computation_time):
    """DLIO lists the directory for evaluation in any case, and a bucket has no empty directories."""
    DLIOMPI.get_instance().initialize()
    with tempfile.TemporaryDirectory() as scratch:
        benchmark = DLIOBenchmark({
            "framework": "pytorch",
            "workflow": workflow,
            "dataset": {"data_folder": root, "num_samples_per_file": 1, "num_files_eval": 1, **dataset},
            "reader": {"data_loader": "pytorch", "file_shuffle": "seed", "sample_shuffle": "seed", **reader},
            "train": {"epochs": 1, "computation_time": computation_time},
            "output": {"folder": scratch},
            "checkpoint": {"checkpoint_folder": scratch},
        })
        benchmark.initialize()
        benchmark.run()


def generate(root, workload):
    run(root, {"generate_data": True, "train": False}, **workload)


def train(job, workload):
    """DLIO discards the samples in its workers, so this intercepts them there."""
    totals = multiprocessing.Array("q", 2)

    def with_digest(original):
        def open_sample(self, filename):
            sample = original(self, filename)
            value, size = digest(sample)
            with totals.get_lock():
                totals[0] += value
                totals[1] += size
            return sample

        return open_sample

    for reader in (ImageReader, NPZReader):
        reader.open = with_digest(reader.open)
    run(job.root, {"generate_data": False, "train": True}, **workload)
    job.add_digests([totals[:]])
