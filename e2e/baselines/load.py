"""Reads an S3 object into memory with a client library and prints the elapsed seconds.

Usage: load.py s3torchconnector|runai URI. Import time is not counted.
"""

import os
import sys
import time


def s3torchconnector(uri):
    from s3torchconnector import S3Checkpoint, S3ClientConfig

    checkpoint = S3Checkpoint(
        os.environ["AWS_REGION"],
        endpoint=os.environ["AWS_ENDPOINT_URL"],
        s3client_config=S3ClientConfig(force_path_style=True),
    )
    start = time.monotonic()
    with checkpoint.reader(uri) as reader:
        while reader.read(1 << 20):
            pass
    return time.monotonic() - start


def runai(uri):
    from runai_model_streamer import SafetensorsStreamer

    start = time.monotonic()
    with SafetensorsStreamer() as streamer:
        streamer.stream_file(uri)
        for _ in streamer.get_tensors():
            pass
    return time.monotonic() - start


if __name__ == "__main__":
    load = {"s3torchconnector": s3torchconnector, "runai": runai}[sys.argv[1]]
    print("seconds:", load(sys.argv[2]))
