"""Sums job.options["Columns"] of the 20 columns of four Parquet files. The columns are evenly spaced."""

import duckdb
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.dataset  # noqa: F401 (imported on first use)
import pyarrow.parquet as pq

from job import MIB, rng

FILES = 4
COLUMNS = 20
VALUE_BYTES = 8


def generate(root, mib):
    random = rng()
    rows = mib * MIB // (FILES * COLUMNS * VALUE_BYTES)
    for part in range(FILES):
        table = pa.table({f"c{i}": random.integers(1 << 32, size=rows) for i in range(COLUMNS)})
        pq.write_table(table, f"{root}/part-{part}.parquet", use_dictionary=False, compression="none")


def selected(job):
    count = job.options["Columns"]
    return [f"c{(2 * i + 1) * COLUMNS // (2 * count)}" for i in range(count)]


def read_duckdb(job):
    terms = ", ".join(f"sum({name})" for name in selected(job))
    rows, *sums = duckdb.connect().execute(f"select count(*), {terms} from '{job.root}/*.parquet'").fetchone()
    job.add_digests((total, rows * VALUE_BYTES) for total in sums)


def read_pyarrow(job):
    table = pq.read_table(job.root, columns=selected(job))
    job.add_digests((pc.sum(column).as_py(), len(column) * VALUE_BYTES) for column in table)
