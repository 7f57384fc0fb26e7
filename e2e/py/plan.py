"""Reads shards in DataLoader workers that submit prefetch plans: plan.py DIR WORKERS.

At the last sample of its first shard, each worker waits until the shard that it opens next is on
this node: only the plan can have fetched it. Prints one JSON object.
"""
import glob, json, os, sys, tarfile, time

import torch
import webdataset as wds

import shardwell

WAIT_SECONDS = 60


def cached(path):
    return float(os.getxattr(path, "user.shardwell.cached"))


class Samples(torch.utils.data.IterableDataset):
    def __init__(self, directory, urls):
        self.directory = directory
        self.urls = urls

    def __iter__(self):
        worker = torch.utils.data.get_worker_info().id
        mine = []

        def note(source):
            mine.extend(source)
            yield from mine

        pipeline = shardwell.prefetch(wds.DataPipeline(
            wds.SimpleShardList(self.urls, seed=7), wds.split_by_worker, wds.shuffle(1000), note,
            wds.tarfile_to_samples(),
        ))
        count, waited = 0, None
        for sample in pipeline:
            if count == 0:
                with tarfile.open(mine[0]["url"]) as shard:
                    last = shard.getnames()[-1].partition(".")[0]
            if waited is None and sample["__key__"] == last:
                following = mine[1]["url"]
                deadline = time.monotonic() + WAIT_SECONDS
                while cached(following) < 1 and time.monotonic() < deadline:
                    time.sleep(0.05)
                waited = cached(following)
            count += 1
        yield {"worker": worker, "samples": count, "next": waited, "plans": shardwell.plans(self.directory)}


def main(directory, workers):
    urls = sorted(glob.glob(directory + "/*.tar"))
    loader = torch.utils.data.DataLoader(Samples(directory, urls), batch_size=None, num_workers=workers)
    print(json.dumps({"workers": list(loader), "shards": len(urls)}))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]))
