"""A data-parallel job for torchrun that saves, is killed and resumes.

The model has a weight for each sample of each epoch, and a step adds one to the weights of its samples. At the end,
rank 0 prints how many weights have each value, so {"1": N} means that every sample was trained on once.
"""

import argparse
import collections
import glob
import json
import os
import signal
from typing import Any

import shardwell
import torch
import torch.distributed as dist
import torch.distributed.checkpoint as dcp
import webdataset as wds

MAX_EPOCHS = 3
SAVE_STEPS = 4


class Counter(torch.nn.Module):
    def __init__(self, samples: int) -> None:
        super().__init__()
        self.counts = torch.nn.Parameter(torch.zeros(MAX_EPOCHS, samples))

    def forward(self, epoch: int, numbers: Any) -> Any:
        return -self.counts[epoch, numbers].sum() * dist.get_world_size()  # DDP averages the gradients


class Job:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.rank = int(os.environ["RANK"])
        self.steps = 0
        self.model = Counter(options.samples)
        urls = sorted(glob.glob(options.mounts[self.rank % len(options.mounts)] + "/*.tar"))
        dataset = wds.WebDataset(urls, shardshuffle=False).shuffle(30).map(lambda sample: int(sample["__key__"]))
        self.loader = shardwell.Loader(
            shardwell.prefetch(dataset, shuffle=True),
            batch_size=8,
            num_workers=options.workers,
            multiprocessing_context="fork" if options.workers else None,
        )

    def latest(self) -> str | None:
        """Return the last checkpoint that was completed."""
        marks = glob.glob(self.options.saves + "/*.done")
        return max(marks).removesuffix(".done") if marks else None

    def next_path(self) -> str:
        latest = self.latest()
        return f"{self.options.saves}/{int(os.path.basename(latest)) + 1 if latest else 0:04}"

    def commit(self, path: str) -> None:
        dist.barrier()
        if self.rank == 0:
            os.mkdir(path + ".done")
        dist.barrier()

    def count_step(self) -> bool:
        """Die if the time has come, and otherwise report whether to save."""
        self.steps += 1
        if self.steps == self.options.kill_at:
            os.kill(os.getpid(), signal.SIGKILL)
        return self.steps % SAVE_STEPS == 0

    def report(self) -> None:
        counts = self.model.counts[: self.options.epochs].round().int().flatten().tolist()
        if self.rank == 0:
            print("counts:", json.dumps(collections.Counter(counts)), flush=True)


def with_dcp(job: Job) -> None:
    dist.init_process_group("gloo")
    background = dist.new_group()
    model = torch.nn.parallel.DistributedDataParallel(job.model)
    optimizer = torch.optim.SGD(model.parameters(), lr=1)
    state = {"model": job.model, "data": job.loader}
    if latest := job.latest():
        dcp.load(state, checkpoint_id=latest)
    saving = None
    for epoch in range(job.loader.epoch, job.options.epochs):
        for numbers, weigh in job.loader:
            weigh(model(epoch, numbers)).backward()
            optimizer.step()
            optimizer.zero_grad()
            if saving is not None:
                saving.result()
                job.commit(job.next_path())
                saving = None
            if job.count_step():
                saving = dcp.async_save(state, checkpoint_id=job.next_path(), process_group=background)
    if saving is not None:
        saving.result()
    dcp.save(state, checkpoint_id=job.next_path())
    job.commit(job.next_path())


def with_accelerate(job: Job) -> None:
    import accelerate

    accelerator = accelerate.Accelerator(cpu=True)
    optimizer = torch.optim.SGD(job.model.parameters(), lr=1)
    model, optimizer, loader = accelerator.prepare(job.model, optimizer, job.loader)
    accelerator.register_for_checkpointing(loader)
    if latest := job.latest():
        accelerator.load_state(latest)
    for epoch in range(loader.epoch, job.options.epochs):
        for numbers, weigh in loader:
            accelerator.backward(weigh(model(epoch, numbers)))
            optimizer.step()
            optimizer.zero_grad()
            if job.count_step():
                job.commit(str(accelerator.save_state(job.next_path())))


def with_lightning(job: Job) -> None:
    import lightning

    class Module(lightning.LightningModule):
        def __init__(self) -> None:
            super().__init__()
            self.model = job.model

        def training_step(self, step: Any) -> Any:
            numbers, weigh = step
            return weigh(self.model(self.current_epoch, numbers))

        def on_train_batch_end(self, *_: Any) -> None:
            if job.count_step() or self.trainer.is_last_batch:
                path = job.next_path()
                self.trainer.save_checkpoint(path)
                job.commit(path)

        def configure_optimizers(self) -> Any:
            return torch.optim.SGD(self.parameters(), lr=1)

    trainer = lightning.Trainer(
        accelerator="cpu",
        strategy="ddp",
        devices=int(os.environ["WORLD_SIZE"]),
        max_epochs=job.options.epochs,
        logger=False,
        enable_checkpointing=False,
        enable_progress_bar=False,
    )
    trainer.fit(Module(), job.loader, ckpt_path=job.latest())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("mounts", nargs="+", help="the directory of shards for each rank")
    parser.add_argument("--framework", choices=["dcp", "accelerate", "lightning"], default="dcp")
    parser.add_argument("--saves", required=True)
    parser.add_argument("--samples", type=int, required=True)
    parser.add_argument("--epochs", type=int, required=True)
    parser.add_argument("--workers", type=int, default=0)
    parser.add_argument("--kill-at", type=int, default=0, help="the step after which each rank gets SIGKILL")
    options = parser.parse_args()
    job = Job(options)
    {"dcp": with_dcp, "accelerate": with_accelerate, "lightning": with_lightning}[options.framework](job)
    job.report()
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
