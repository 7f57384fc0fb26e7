"""Save or load a sharded checkpoint with PyTorch DCP: sharded.py save|load THREADS DIR...

Each DIR is the checkpoint as one rank sees it. The large tensors are sharded and the norms are
replicated, so every rank also reads small parts of the other ranks' files. With more than one
thread, DCP sorts the tensors of a file by size, as it does for those on a GPU.
"""

import sys
import tempfile
import time

import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
from torch.distributed.tensor import DTensor, Shard, init_device_mesh

LAYERS, WIDTH = 6, 2048


def state_of(mesh, rank, step):
    state = {}
    for layer in range(LAYERS):
        for name, rows in dict(qkv=1536, out=512, up=2048).items():
            shard = torch.arange(rows * WIDTH, dtype=torch.int32).view(rows, WIDTH) * step + rank + layer
            state[f"layers.{layer}.{name}"] = DTensor.from_local(shard, mesh, [Shard(0)])
        state[f"layers.{layer}.norm"] = torch.arange(WIDTH) * step + layer
    return state


def local(tensor):
    return tensor.to_local() if isinstance(tensor, DTensor) else tensor


def run(rank, action, threads, dirs, rendezvous):
    dist.init_process_group("gloo", init_method=f"file://{rendezvous}/store", rank=rank, world_size=len(dirs))
    mesh = init_device_mesh("cpu", (len(dirs),))
    saved = state_of(mesh, rank, step=3)
    if action == "save":
        dcp.save(saved, storage_writer=dcp.FileSystemWriter(dirs[rank], thread_count=threads))
    else:
        state = state_of(mesh, rank, step=0)
        start = time.monotonic()
        dcp.load(state, checkpoint_id=dirs[rank])
        if rank == 0:
            print(f"loaded in {time.monotonic() - start:.1f} s", flush=True)
        for name in saved:
            assert torch.equal(local(state[name]), local(saved[name])), name
    dist.destroy_process_group()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        arguments = (sys.argv[1], int(sys.argv[2]), sys.argv[3:], temporary)
        torch.multiprocessing.start_processes(run, arguments, nprocs=len(sys.argv[3:]), start_method="fork")
