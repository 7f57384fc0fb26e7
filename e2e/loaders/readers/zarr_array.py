"""Each rank reads a slab of a three-dimensional zarr array with chunks of 1 MiB."""

import zarr

from job import rng


def generate(root, mib):
    data = rng().random((mib * 4, 512, 128), dtype="float32")
    zarr.create_array(root, data=data, chunks=(64, 64, 64))


def read(job):
    array = zarr.open_array(job.root, mode="r")
    rows = array.shape[0]
    job.add(array[rows * job.rank // job.ranks : rows * (job.rank + 1) // job.ranks])
