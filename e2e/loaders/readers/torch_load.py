"""Every rank loads one checkpoint with torch.load."""

import torch
import torch.utils.serialization  # noqa: F401 (imported on first use)

from job import rng


def generate(root, mib):
    random = rng()
    state = {}
    for layer in range(mib // 8):
        for name, rows in dict(attention=512, mlp=1535, norm=1).items():
            state[f"layers.{layer}.{name}"] = torch.from_numpy(random.random((rows, 1024), dtype="float32"))
    torch.save(state, f"{root}/checkpoint.pt")


def read(job):
    for tensor in torch.load(f"{job.root}/checkpoint.pt").values():
        job.add(tensor)
