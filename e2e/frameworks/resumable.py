"""Runs other libraries' resumable loaders: resumable.py LIBRARY write|read DIR.

Reading stops in the middle of an epoch and resumes with a new loader. It fails unless each sample arrives once.
"""

import itertools
import subprocess
import sys
from typing import Any

SAMPLES = 600
SHARD_SAMPLES = 50
STEPS_BEFORE_RESTART = 23


def text_of(number: int) -> str:
    return f"{number:06} " * 1000


def write_energon(directory: str) -> None:
    import webdataset as wds

    with wds.ShardWriter(directory + "/%03d.tar", maxcount=SHARD_SAMPLES) as shards:
        for number in range(SAMPLES):
            shards.write({"__key__": f"{number:06}", "txt": text_of(number)})
    options = "--non-interactive --num-workers 1 --split-ratio 1,0,0 --sample-type TextSample".split()
    prepare = [sys.executable, "-m", "megatron.energon.tools.prepare", directory]
    subprocess.run([*prepare, *options, "--field-map", '{"text": "txt"}'], check=True)


def read_energon(directory: str) -> list[str]:
    from megatron import energon

    def new_loader() -> Any:
        workers = energon.WorkerConfig(rank=0, world_size=1, num_workers=2)
        dataset = energon.get_train_dataset(
            directory,
            worker_config=workers,
            batch_size=10,
            shuffle_buffer_size=40,
            max_samples_per_sequence=None,
            repeat=False,
        )
        return energon.get_savable_loader(dataset)

    first = new_loader()
    batches = list(itertools.islice(first, STEPS_BEFORE_RESTART))
    second = new_loader()
    second.restore_state_rank(first.save_state_rank())
    return [text for batch in itertools.chain(batches, second) for text in batch.text]


def write_mosaic(directory: str) -> None:
    import streaming

    limit = SHARD_SAMPLES * len(text_of(0))
    with streaming.MDSWriter(out=directory, columns={"text": "str"}, size_limit=limit) as shards:
        for number in range(SAMPLES):
            shards.write({"text": text_of(number)})


def read_mosaic(directory: str) -> list[str]:
    import streaming

    def new_loader() -> Any:
        dataset = streaming.StreamingDataset(local=directory, batch_size=10, shuffle=True)
        return streaming.StreamingDataLoader(dataset, batch_size=10, num_workers=2)

    first = new_loader()
    batches = list(itertools.islice(first, STEPS_BEFORE_RESTART))
    second = new_loader()
    second.load_state_dict(first.state_dict())
    return [text for batch in itertools.chain(batches, second) for text in batch["text"]]


def main() -> None:
    library, action, directory = sys.argv[1:]
    texts = globals()[f"{action}_{library}"](directory)
    if action == "read" and sorted(texts) != [text_of(number) for number in range(SAMPLES)]:
        sys.exit(f"got {len(texts)} samples, {len(set(texts))} of them different, instead of the {SAMPLES} written")


if __name__ == "__main__":
    main()
