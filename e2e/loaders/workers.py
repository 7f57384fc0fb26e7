"""Reading with the worker processes of a PyTorch DataLoader."""

import multiprocessing.popen_fork  # noqa: F401 (DataLoader imports these on first use)
import multiprocessing.queues  # noqa: F401
import multiprocessing.synchronize  # noqa: F401

from torch.utils.data import DataLoader

from job import digest


class Samples:
    def __init__(self, keys, load):
        self.keys = keys
        self.load = load

    def __len__(self):
        return len(self.keys)

    def __getitem__(self, index):
        return digest(self.load(self.keys[index]))


def epoch(job, keys, load, workers, batch_size=16):
    """Call load(key) in the workers for this rank's share of keys, in random order."""
    samples = Samples(job.shuffled_share(keys), load)
    for batch in DataLoader(samples, batch_size=batch_size, num_workers=workers, collate_fn=list):
        job.add_digests(batch)
