"""Reads a folder of small files in a shuffled order with four workers: folder.py DIR BATCH_SIZE SAMPLER.

SAMPLER is "shardwell" or "torch". Prints when each file was opened, and the seconds of the epoch.
"""

import glob
import json
import sys
import time

import shardwell
import torch


class Folder:
    def __init__(self, directory: str) -> None:
        self.samples = [(path, 0) for path in sorted(glob.glob(directory + "/*/*"))]

    def __len__(self) -> int:
        return len(self.samples)

    def __getitem__(self, index: int) -> tuple[str, float]:
        path = self.samples[index][0]
        start = time.time()
        with open(path, "rb") as file:
            file.read()
        return path, start


def main() -> None:
    dataset = Folder(sys.argv[1])
    kinds = {"shardwell": shardwell.Sampler, "torch": torch.utils.data.DistributedSampler}
    sampler = kinds[sys.argv[3]](dataset, num_replicas=1, rank=0)
    loader = torch.utils.data.DataLoader(
        dataset, int(sys.argv[2]), sampler=sampler, num_workers=4, collate_fn=list, multiprocessing_context="fork"
    )
    start = time.monotonic()
    opened = {path: when for batch in loader for path, when in batch}
    print(json.dumps({"Opened": opened, "Seconds": time.monotonic() - start}))


if __name__ == "__main__":
    main()
