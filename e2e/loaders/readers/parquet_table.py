"""pyarrow reads each rank's Parquet files of 16 MiB into one table."""

import pyarrow as pa
import pyarrow.dataset  # noqa: F401 (imported on first use)
import pyarrow.fs
import pyarrow.parquet as pq

from job import MIB, rng


def generate(root, mib):
    random = rng()
    for part in range(mib // 16):
        table = pa.table({f"c{i}": random.random(16 * MIB // 64) for i in range(8)})
        pq.write_table(table, f"{root}/part-{part:05}.parquet", row_group_size=65536, use_dictionary=False)


def read(job):
    filesystem, path = pyarrow.fs.FileSystem.from_uri(job.root)
    files = sorted(info.path for info in filesystem.get_file_info(pyarrow.fs.FileSelector(path)))
    for column in pq.read_table(job.share(files), filesystem=filesystem):
        for chunk in column.chunks:
            job.add(chunk)
