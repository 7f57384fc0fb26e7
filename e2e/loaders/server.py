"""Runs the readers of `make bench-compare MEASURE=loaders`: server.py SOCKET READER...

Importing torch takes longer than most readers run, so the server imports everything once and
forks for each connection. The child receives a Job as one line of JSON. It replies with its
process group, and then with the result of the job's action.

A reader is a module in readers/ with these functions:

    generate(root, mib)  writes a dataset of about that size, or scaled in proportion to it
    read(job)            reads job.root and passes everything that it read to job.add

A READER named workloads.NAME belongs to `make bench RUN=training`, and has actions of its own.
"""

import gc
import importlib
import inspect
import json
import multiprocessing
import os
import shutil
import socketserver
import sys
import time
import zlib

from job import Job, enter_network


def load(name):
    return importlib.import_module(name if "." in name else f"readers.{name}")


def generate(reader, job):
    """Return the directory of the reader's dataset, which is cached below job.root until generate changes."""
    name = f"{job.reader}-{job.mib}"
    version = zlib.crc32(inspect.getsource(reader.generate).encode())
    root = f"{job.root}/{name}/{version:08x}"
    if not os.path.exists(root):
        shutil.rmtree(f"{job.root}/{name}", ignore_errors=True)
        os.makedirs(root + ".tmp")
        reader.generate(root + ".tmp", job.mib)
        os.rename(root + ".tmp", root)
        os.sync()  # writeback would slow down the first measurement
    return {"dir": root}


def measure(read, job):
    if job.netns:
        enter_network(job.netns)
    os.environ["AWS_ENDPOINT_URL"] = job.endpoint
    before = set(sys.modules)
    start = time.monotonic()
    report = read(job)
    seconds = time.monotonic() - start
    late = sorted(set(sys.modules) - before)
    return {"seconds": seconds, "digest": job.digest, "bytes": job.bytes, "imports": late, "report": report}


class Handler(socketserver.StreamRequestHandler):
    def reply(self, message):
        self.wfile.write(json.dumps(message).encode() + b"\n")

    def handle(self):
        os.setpgid(0, 0)
        self.reply(os.getpid())
        job = Job(**json.loads(self.rfile.readline()))
        reader = load(job.reader)
        if job.action == "generate":
            self.reply(generate(reader, job))
        else:
            self.reply(measure(getattr(reader, job.action), job))


class Server(socketserver.ForkingMixIn, socketserver.UnixStreamServer):
    pass


if __name__ == "__main__":
    multiprocessing.set_start_method("fork")  # other workers would import everything again
    for module in sys.argv[2:]:
        load(module)
    gc.freeze()  # a collection in a child would copy every page of the parent
    server = Server(sys.argv[1] + ".new", Handler)
    os.rename(server.server_address, sys.argv[1])  # the socket appears only when it accepts connections
    server.serve_forever()
