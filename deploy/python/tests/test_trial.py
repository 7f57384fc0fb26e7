"""Tests of the trial that need no mount. The others are in e2e/trial_test.go."""

import concurrent.futures
import contextlib
import io
import random
import socket
import tempfile
import threading
import unittest
from unittest import mock

from shardwell.trial import TrialError, group, job, phases, report, stores, verdict
from shardwell.trial.__main__ import parse


class GroupTest(unittest.TestCase):
    def test_first_slurm_host(self):
        for hosts, want in {"a": "a", "b,a": "b", "gpu[07,09-12],x": "gpu07", "r[1-2]n[03,05]": "r1n03"}.items():
            env = {"SLURM_STEP_NODELIST": hosts, "SLURM_PROCID": "3", "SLURM_STEP_NUM_TASKS": "4"}
            self.assertEqual(group.launch_settings(env), (3, 4, want))

    @mock.patch.object(group, "FAN_OUT", 3)
    def test_values_and_errors_cross_four_levels(self):
        size = 50
        # Rank 0 can listen on a reserved port, but the kernel does not give it to one of the others.
        reservation = socket.socket()
        self.addCleanup(reservation.close)
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("", 0))
        port = reservation.getsockname()[1]

        def run(rank):
            member = group.Group(rank, size)
            if rank == size - 1:
                with contextlib.closing(group.connect("127.0.0.1", port)) as stranger:
                    stranger.connection.sendall(b"GET / HTTP/1.0\n")
            member.join("127.0.0.1", port, b"secret")
            values = member.agree(rank, sorted)
            error = "broken" if rank == size - 1 else None
            try:
                if not error:
                    member.barrier()
            except group.Aborted as err:
                error = str(err)
            member.close(error)
            return values, error

        with concurrent.futures.ThreadPoolExecutor(size) as pool:
            for result in pool.map(run, reversed(range(size))):
                self.assertEqual(result, (list(range(size)), "broken"))

    def test_strangers_cannot_join(self):
        with group.listen(0) as server:
            port = server.getsockname()[1]

        def run(rank, secret):
            with contextlib.closing(group.Group(rank, 2)) as member:
                member.join("127.0.0.1", port, secret)
                return member.agree(secret.decode(), list)

        with concurrent.futures.ThreadPoolExecutor() as pool:
            first = pool.submit(run, 0, b"ours")
            with self.assertRaisesRegex(TrialError, "same TRIAL_SECRET"):
                run(1, b"theirs")
            run(1, b"ours")
            self.assertEqual(first.result(), ["ours", "ours"])
        with self.assertRaisesRegex(TrialError, "share no secret"):
            group.shared_secret({"TRIAL_SECRET": ""})

    def test_stranger_cannot_pose_as_rank_0_by_echoing(self):
        with group.listen(0) as server, concurrent.futures.ThreadPoolExecutor() as pool:
            joined = pool.submit(group.Group(1, 2).join, "127.0.0.1", server.getsockname()[1], b"ours")
            with contextlib.closing(group.Link(server.accept()[0])) as link:
                for _ in range(2):
                    link.connection.sendall(link.lines.read(group.TOKEN_BYTES))
            self.assertRegex(str(joined.exception()), "no rank of this trial")


@mock.patch.object(stores, "RANGE_BYTES", 10)
@mock.patch("boto3.client", mock.Mock())
class BucketTest(unittest.TestCase):
    def test_ranges_cover_the_stream_once(self):
        for seed in range(50):
            draw = random.Random(seed).randrange
            stream = [(name, draw(30), draw(1, 50)) for name in range(draw(5))]
            bucket = stores.Bucket("s3://b", draw(1, 6))
            seen = []

            def read(name, offset, length):
                seen.append((name, offset, length))
                yield length

            bucket.read = read
            self.assertEqual(sum(bucket.read_stream(stream)), job.length_of(stream), f"seed {seed}")
            self.assertEqual(positions(sorted(seen)), positions(stream), f"seed {seed}")

    def test_ranges_overlap_in_time_and_report_failures(self):
        bucket = stores.Bucket("s3://b", 4)
        together = threading.Barrier(4, timeout=60)

        def read(name, offset, length):
            together.wait()
            yield length - (name == "short")

        bucket.read = read
        with self.assertRaisesRegex(TrialError, "short ends 1 bytes early"):
            list(bucket.read_stream([("a", 0, 70), ("short", 0, 10)]))


def positions(stream):
    return [(name, offset + i) for name, offset, length in stream for i in range(length)]


class JobTest(unittest.TestCase):
    def test_shuffle_is_global(self):
        for seed in range(10):
            draw = random.Random(seed).randrange
            before = job.deal([(name, 50 + draw(1 + seed)) for name in range(3000)], 300, 10**9)
            after = job.reshuffle(before, str(seed))
            self.assertCountEqual(sum(after, []), sum(before, []))
            stayed = set(sum(before[:100], [])) & set(sum(after[:100], []))  # in the first of three zones
            self.assertAlmostEqual(len(stayed), 333, delta=60, msg=f"seed {seed}")

    def test_cut_matches_a_slice(self):
        for seed in range(200):
            draw = random.Random(seed).randrange
            stream = [(name, draw(5), draw(9)) for name in range(draw(6))]
            start, end = sorted([draw(30), draw(30)])
            self.assertEqual(positions(job.cut(stream, start, end)), positions(stream)[start:end], f"seed {seed}")

    def test_sample_does_not_grow_with_the_dataset(self):
        streams = job.deal(((name, 1 + name % 7) for name in range(10**12)), 64, 100)
        self.assertTrue(all(100 <= job.length_of(stream) < 107 for stream in streams))

    def test_unpaced_read_moves_every_shard_to_another_node(self):
        zone = [{"ranks": [0, 3]}, {"ranks": [1, 4]}, {"ranks": [2]}]
        earlier = [phases.reader_before(rank, zone) for rank in range(5)]
        self.assertCountEqual(earlier, range(5))
        self.assertTrue(all(other % 3 != rank % 3 for rank, other in enumerate(earlier)))

    def test_epoch_ends_at_its_limit_and_fails_on_a_short_file(self):
        with tempfile.TemporaryDirectory() as path:
            store = stores.Directory(path)
            store.write("a", 100)
            durations, _ = job.epoch(group.Group(0, 1), store, [[("a", 0, 100)]], 50, lambda _: None, 0)
            self.assertEqual(len(durations), 1)
            with self.assertRaisesRegex(TrialError, "a ends 1 bytes early"):
                job.epoch(group.Group(0, 1), store, [[("a", 0, 101)]], 1, lambda _: None)

    def test_bad_options(self):
        for text in ("", "--data=", "--data d --save-mb 1", "--data d --demand nan", "--data d --workers 0"):
            with self.subTest(text), contextlib.redirect_stderr(io.StringIO()), self.assertRaises(SystemExit):
                parse(["--demand=1", *text.split()])
        for text in (
            "--data d",
            "--scratch s",
            "--checkpoint c --demand 1",
            "--checkpoint s3://b/c --scratch s",
            "--checkpoint s3://b --allow-eviction",
        ):
            with self.subTest(text), contextlib.redirect_stderr(io.StringIO()), self.assertRaises(SystemExit):
                parse(text.split())


def output(
    direct=0.5,
    first=None,
    later=0.99,
    restore=(10, 10),
    dataset=100,
    origin=100,
    busy=0,
    memory=1,
    share=1,
    streamed=0.1,
    third=None,
    direct_only=False,
):
    """Return the report of one rank that reads 100 MB in each phase. Its cache holds a dataset of size 100."""

    def row(phase, path, **figures):
        rank = dict(node=0, mount=0, seconds=1, clock=1, daemon=1, cross_zone=0, bytes=100e6, origin=origin * 1e6)
        return report.row(phase, path, [dict(rank, busy=busy, idle=1, fetched=0, files=1, requests=5, **figures)])

    rows = [
        row(report.EPOCH, report.DIRECT, utilization=direct),
        row(report.EPOCH, report.STREAMED, utilization=streamed),
        row(report.FIRST_EPOCH, report.MOUNT, utilization=first or direct),
        row(report.LATER_EPOCHS[0], report.MOUNT, utilization=later, origin=0),
        row(report.RESTORE, report.DIRECT, seconds=restore[0], share=share),
        row(report.RESTORE, report.MOUNT, seconds=restore[1]),
    ]
    result = dict(nodes=1, ranks=1, zones=1, demand_gb_per_s_per_node=1, sample_bytes=100, sample_is_short=False)
    result.update(dataset_bytes=dataset, dataset_is_listed=True, zone_cache_bytes=100, node_memory_bytes=memory)
    result.update(direct_only=direct_only, ranges_per_worker=8)
    if third:
        rows.append(row(report.LATER_EPOCHS[1], report.MOUNT, utilization=third))
        result["zones"] = 3
    if direct_only:
        rows = [row for row in rows if row["path"] != report.MOUNT]
    return report.text(verdict.conclude(dict(result, rows=rows)))


class ReportTest(unittest.TestCase):
    def test_ranks_of_a_node_count_its_counters_once(self):
        rank = dict(seconds=2, clock=2, bytes=1e9, daemon=3, cross_zone=1e9, origin=0.5e9, fetched=1e9, busy=0, idle=1)
        row = report.row(report.RESTORE, report.MOUNT, [dict(rank, node=n, mount=n, requests=3) for n in "aabb"])
        self.assertEqual([row.get(key) for _, key, _ in report.COLUMNS[1:]], [2, 1, None, 1.5, 1, 6, 2])

    def test_every_verdict_has_every_comparison(self):
        for seed in range(200):
            draw = random.Random(seed).uniform
            direct, first, later = (draw(0.2, 1) for _ in range(3))
            restore = (draw(1, 30), draw(1, 30))
            self.assertRegex(
                output(direct, first, later, restore),
                f"(?s)First epoch: {first:.0%}.*against {direct:.0%}.*Later epochs.*: {later:.0%}.*"
                f"Restore: {restore[1]:.1f} s, against {restore[0]:.1f} s.*by rank.*Origin.* MB .* requests",
            )

    def test_verdicts_and_notes(self):
        self.assertNotIn("Note", output())
        for want, figures in [
            ("helps this job: later epochs reach 99% utilization instead of 50%.", {}),
            ("needs no cache", dict(direct=0.97, restore=(3, 1))),
            ("from the bucket. With Shardwell a restore takes 23 s instead of 5 s", dict(direct=0.97, restore=(5, 23))),
            ("helps this job: a restore takes 10 s instead of 40 s.", dict(direct=0.97, share=0.25)),
            ("but a restore takes 30 s instead of 10 s.", dict(restore=(10, 30))),
            ("but the first epoch reaches 50% utilization instead of 90%.", dict(direct=0.9, first=0.5)),
            ("99%, against 97% with one request per file.", dict(streamed=0.97)),
            ("across all ranks: 54%, then 77%, against 50% with parallel ranges.", dict(later=0.54, third=0.77)),
            ("200 MB instead of 300 (100 saved); 15 requests instead of 15 (0 saved).", {}),
            ("400 MB instead of 300 (100 more)", dict(origin=200)),
            ("is a bottleneck for this job: it reaches 50%", dict(direct_only=True)),
            ("The bucket keeps up", dict(direct_only=True, streamed=0.95)),
            ("would save a smaller share", dict(dataset=200)),
            ("reach 66% utilization", dict(dataset=200)),
            ("try a larger cache", dict(dataset=10_000)),
            ("try a larger cache", dict(dataset=10_000, first=0.99, origin=0)),
            ("already warm for the first epoch", dict(origin=50)),
            ("fetched 10.0 times the sample", dict(origin=1000)),
            ("short of CPU", dict(busy=9)),
            ("uncertain", dict(busy=9)),
            ("page cache", dict(memory=1000)),
            ("extrapolated: restore (direct).", dict(share=0.5)),
        ]:
            self.assertIn(want, output(**figures))
