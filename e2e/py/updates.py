"""Runs the recipe for new weights: updates.py GUIDE VERSIONS BYTES TRAINER_DIR REPLICA_DIR...

The trainer publishes the next version once every replica has loaded the previous one.
"""

import os, queue, random, re, statistics, sys, threading, time, types

guide, versions, size, trainer, *replicas = sys.argv[1:]
with open(guide) as page:
    recipe = re.search(r"## Update running replicas.*?```python\n(.*?)```", page.read(), re.S)[1]
loads = queue.Queue()
pauses = []


def pause(seconds):
    pauses.append(seconds)
    time.sleep(seconds)


def recipe_in(directory):
    names = {}
    exec(recipe.replace("/weights", directory), names)
    names["time"] = types.SimpleNamespace(sleep=pause)
    return names


def serve(directory):
    for version, data in recipe_in(directory)["updates"]():
        loads.put((int(version), data, time.monotonic()))


for replica in replicas:
    threading.Thread(target=serve, args=[replica], daemon=True).start()
publish = recipe_in(trainer)["publish"]
delays = []
for version in range(int(versions)):
    weights = random.Random(version).randbytes(int(size))
    start = time.monotonic()
    publish(version, weights)
    for _ in replicas:
        loaded, data, end = loads.get(timeout=30)  # a default mount would take longer
        assert loaded == version and data == weights, f"wrong load of version {version}"
        delays.append(end - start)
assert len(os.listdir(trainer)) == 4, "old versions remain"
print(f"{len(pauses)} polls; from publish to loaded: median {statistics.median(delays):.2f} s, most {max(delays):.2f} s")
