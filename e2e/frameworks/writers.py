"""Saves and restores with unmodified libraries: writers.py NAME SAVE_DIR LOAD_DIR...

All directories are mounts of one prefix on different nodes.
"""
import os
import sys
import tempfile

import numpy as np


def arrays(save, load, *_):
    import torch
    from safetensors.torch import load_file, save_file

    for _ in range(2):  # create, then overwrite
        w = torch.randn(5_000_000)
        torch.save(w, f"{save}/w.pt")
        assert torch.equal(torch.load(f"{load}/w.pt", mmap=True), w)
        save_file({"w": w}, f"{save}/w.safetensors")
        assert torch.equal(load_file(f"{load}/w.safetensors")["w"], w)
        np.savez(f"{save}/w.npz", a=w[:9].numpy(), b=w.numpy())
        assert np.array_equal(np.load(f"{load}/w.npz")["b"], w.numpy())
        np.save(f"{save}/w.npy", w.numpy())
        assert np.array_equal(np.load(f"{load}/w.npy", mmap_mode="r"), w.numpy())
    assert len(os.listdir(load)) == 4


def trainer(save, load, *_):
    import torch
    from transformers import GPT2Config, GPT2LMHeadModel, Trainer, TrainingArguments

    data = [{"input_ids": row, "labels": row} for row in torch.randint(64, (64, 8))]
    for directory, steps, resume in (save, 4, None), (load, 6, True):
        model = GPT2LMHeadModel(GPT2Config(vocab_size=64, n_embd=16, n_layer=1, n_head=1))
        args = TrainingArguments(directory, max_steps=steps, save_steps=1, save_total_limit=2, report_to=[], use_cpu=True)
        Trainer(model, args, train_dataset=data).train(resume_from_checkpoint=resume)
    assert sorted(os.listdir(save)) == ["checkpoint-5", "checkpoint-6"]
    torch.testing.assert_close(GPT2LMHeadModel.from_pretrained(f"{save}/checkpoint-6").state_dict(), model.state_dict())


def distributed_rank(rank, dirs, rendezvous):
    import torch
    import torch.distributed as dist
    import torch.distributed.checkpoint as dcp

    dist.init_process_group("gloo", init_method=f"file://{rendezvous}", rank=rank, world_size=len(dirs))
    want = {f"w{r}": torch.arange(500_000.0) + r for r in range(len(dirs))}
    own = {f"w{rank}": want[f"w{rank}"]}
    dcp.save(own, checkpoint_id=f"{dirs[rank]}/sync")
    dcp.async_save(own, checkpoint_id=f"{dirs[rank]}/async").result()
    for name in "sync", "async":
        got = {key: torch.zeros_like(w) for key, w in want.items()}
        dcp.load(got, checkpoint_id=f"{dirs[rank]}/{name}")
        torch.testing.assert_close(got, want, rtol=0, atol=0)
    dist.destroy_process_group()


def distributed(*dirs):
    import torch.distributed.checkpoint

    with tempfile.TemporaryDirectory() as tmp:
        torch.multiprocessing.start_processes(distributed_rank, (dirs, f"{tmp}/store"), len(dirs), start_method="fork")


def lightning(save, load, *_):
    import lightning as L
    import torch

    class Model(L.LightningModule):
        def __init__(self):
            super().__init__()
            self.layer = torch.nn.Linear(8, 1)

        def training_step(self, batch):
            return self.layer(batch).square().mean()

        def configure_optimizers(self):
            return torch.optim.SGD(self.parameters())

    model, callback = Model(), L.pytorch.callbacks.ModelCheckpoint(save, save_last="link", save_top_k=-1)
    L.Trainer(max_epochs=3, callbacks=[callback], logger=False).fit(model, torch.utils.data.DataLoader(torch.randn(4, 8)))
    assert len(os.listdir(load)) == 4 and os.path.islink(f"{load}/last.ckpt")
    assert torch.equal(Model.load_from_checkpoint(f"{load}/last.ckpt").layer.weight, model.layer.weight)


def composer(save, load, *_):
    import torch
    from composer import Trainer
    from composer.models import ComposerClassifier

    def fit(directory, batches):
        torch.manual_seed(0)
        data = torch.utils.data.TensorDataset(torch.randn(8, 4), torch.randint(2, (8,)))
        model = ComposerClassifier(torch.nn.Linear(4, 2), num_classes=2)
        trainer = Trainer(
            model=model, train_dataloader=torch.utils.data.DataLoader(data), max_duration="8ba", progress_bar=False,
            optimizers=torch.optim.SGD(model.parameters(), lr=0.1, momentum=0.9), run_name="run", autoresume=True,
            save_folder=directory, save_interval="2ba", save_num_checkpoints_to_keep=1,
        )
        assert trainer.state.timestamp.batch == (4 if directory == load else 0)
        trainer.fit(duration=f"{batches}ba")
        trainer.close()
        return model.state_dict()

    with tempfile.TemporaryDirectory() as local:
        want = fit(local, 8)
    fit(save, 4)
    torch.testing.assert_close(fit(load, 4), want, rtol=0, atol=0)
    assert os.readlink(f"{save}/latest-rank0.pt").endswith("-ba8-rank0.pt")


def orbax(save, load, *_):
    import orbax.checkpoint as ocp

    with ocp.CheckpointManager(save, options=ocp.CheckpointManagerOptions(max_to_keep=2)) as manager:
        for step in range(3):
            state = {"w": np.random.rand(100_000)}
            manager.save(step, args=ocp.args.StandardSave(state))
    assert sorted(os.listdir(load)) == ["1", "2"]
    with ocp.CheckpointManager(load) as manager:
        assert np.array_equal(manager.restore(2, args=ocp.args.StandardRestore())["w"], state["w"])


def tensorboard(save, load, *_):
    import glob
    import subprocess

    from tensorboard.backend.event_processing.event_accumulator import EventAccumulator
    from torch.utils.tensorboard import SummaryWriter

    with SummaryWriter(save) as writer:
        for step in range(50):
            writer.add_scalar("loss", step, step)
    subprocess.run(["sync", *glob.glob(save + "/events.*")], check=True)  # the other node could lag
    assert [e.value for e in EventAccumulator(load).Reload().Scalars("loss")] == list(range(50))


if __name__ == "__main__":
    globals()[sys.argv[1]](*sys.argv[2:])
