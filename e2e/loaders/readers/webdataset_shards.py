"""WebDataset over tar shards of 16 MiB in shuffled order, with 4 workers."""

import io
import tarfile

import webdataset
from torch.utils.data import DataLoader

import workers  # noqa: F401 (imports what DataLoader needs)
from job import MIB, digest, rng

SAMPLE_BYTES = 110_000


def generate(root, mib):
    random = rng()
    for shard in range(mib // 16):
        with tarfile.open(f"{root}/train-{shard:06}.tar", "w") as tar:
            for sample in range(16 * MIB // SAMPLE_BYTES):
                member = tarfile.TarInfo(f"{shard}-{sample}.jpg")
                member.size = SAMPLE_BYTES
                tar.addfile(member, io.BytesIO(random.bytes(member.size)))


def read(job):
    shards = job.shuffled_share([f"{job.root}/train-{shard:06}.tar" for shard in range(job.mib // 16)])
    samples = webdataset.WebDataset(shards, shardshuffle=False, empty_check=False).map(lambda s: digest(s["jpg"]))
    for batch in DataLoader(samples, batch_size=16, num_workers=4, collate_fn=list):
        job.add_digests(batch)
