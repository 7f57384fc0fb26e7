"""A partial reader: one of the eight columns of a Parquet file."""

import pyarrow as pa
import pyarrow.dataset  # noqa: F401 (imported on first use)
import pyarrow.parquet as pq

from job import MIB, rng


def generate(root, mib):
    random = rng()
    table = pa.table({f"c{i}": random.random(mib * MIB // 64) for i in range(8)})
    pq.write_table(table, f"{root}/train.parquet", use_dictionary=False)


def read(job):
    for chunk in pq.read_table(f"{job.root}/train.parquet", columns=["c3"])[0].chunks:
        job.add(chunk)
