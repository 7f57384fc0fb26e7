"""Tests of plans that need no mount."""

import itertools
import os
import pathlib
import shutil
import sys
import tempfile
import types
import unittest
from unittest import mock

import shardwell


class Expand(unittest.TestCase):
    def test_templates(self):
        for template, want in {
            "a": ["a"],
            "a-{000..003}.tar": ["a-000.tar", "a-001.tar", "a-002.tar", "a-003.tar"],
            "{8..11}": ["8", "9", "10", "11"],
            "{3..1}": ["3", "2", "1"],
            "{0..9..4}": ["0", "4", "8"],
            "{a,b}-{0..1}": ["a-0", "a-1", "b-0", "b-1"],
            "x{a,b{1,2}}": ["xa", "xb1", "xb2"],
            "{a,b}{0..1}": ["a0", "a1", "b0", "b1"],
            "one::two-{0..1}": ["one", "two-0", "two-1"],
            "{not}": ["{not}"],
            "{": ["{"],
            "{a}{1..2}": ["{a}1", "{a}2"],
            "{a..c}{Z..X..2}": ["aZ", "aX", "bZ", "bX", "cZ", "cX"],
            "{-1..1}": ["-1", "0", "1"],
            "{09..-1..-5}": ["09", "04", "-1"],
            "{a..3}": ["{a..3}"],
        }.items():
            with self.subTest(template):
                self.assertEqual(shardwell.expand(template), want)

    def test_path_types(self):
        for template in (b"/x/{0..1}", pathlib.Path("/x/{0..1}")):
            with self.subTest(template):
                self.assertEqual(shardwell.expand(template), ["/x/0", "/x/1"])


class WithoutAMount(unittest.TestCase):
    def test_returns_input(self):
        for urls in (
            "/nowhere/a-{0..2}.tar",
            "pipe:curl x",
            ["https://x/y.tar", {"url": "file:/z"}],
            [b"/x", pathlib.Path("/y")],
            [],
        ):
            with self.subTest(urls):
                want = shardwell.expand(urls) if isinstance(urls, str) else urls
                self.assertEqual(shardwell.plan(urls), want)

    def test_invalid_arguments(self):
        for urls in (None, 7, {"datasets": []}, [None], [{"no": "url"}]):
            with self.subTest(urls), self.assertRaises(TypeError):
                shardwell.plan(urls)

    def test_long_input(self):
        self.assertEqual(len(shardwell.plan("/nowhere/{00000..231349}.tar")), 231350)
        self.assertEqual(shardwell.plan(str(i) for i in range(3)), ["0", "1", "2"])

    def test_without_extended_attributes(self):
        with mock.patch.object(os, "getxattr", side_effect=AttributeError, create=True):
            self.assertEqual(shardwell.plan(["/x"]), ["/x"])
            self.assertEqual(shardwell.plans("/"), "")


class Ahead(unittest.TestCase):
    def test_yields_all_shards(self):
        shards = [{"url": f"/nowhere/{i}.tar"} for i in range(1000)]
        self.assertEqual(list(shardwell.ahead(iter(shards))), shards)

    def test_endless(self):
        got = itertools.islice(shardwell.ahead({"url": str(i)} for i in itertools.count()), 600)
        self.assertEqual([s["url"] for s in got], [str(i) for i in range(600)])


class Submit(unittest.TestCase):
    """Check the ioctls sent to a fake mount."""

    def setUp(self):
        self.dir = tempfile.mkdtemp()
        self.addCleanup(shutil.rmtree, self.dir)
        os.makedirs(os.path.join(self.dir, "sub"))
        self.calls = []

        def getxattr(path, name):
            if name == "user.shardwell.source" and os.fspath(path).startswith(self.dir):
                return b"s3://b/"
            raise OSError(95, "not supported")

        def ioctl(fd, request, arg):
            self.calls.append((os.readlink(f"/proc/self/fd/{fd}"), request, bytes(arg)))

        for patch in (
            mock.patch.object(os, "getxattr", getxattr),
            mock.patch.object(os.path, "ismount", lambda p: p == self.dir),
            mock.patch("fcntl.ioctl", ioctl),
        ):
            patch.start()
            self.addCleanup(patch.stop)

    def test_links_are_planned_as_their_targets(self):
        for name in "ab":
            os.symlink(f"../blob-{name}", f"{self.dir}/sub/{name}.tar")
        shardwell.plan(self.dir + "/sub/{a,b}.tar", "r")
        self.assertEqual(self.text(), "new r\nblob-a\nblob-b\n")

    def text(self, i=0):
        return self.calls[i][2].rstrip(b"\0").decode()

    def test_path_forms(self):
        shardwell.plan(
            [
                self.dir + "/a.tar",
                "file:" + self.dir + "/sub/b.tar",
                "file://" + self.dir + "/c.tar",
                "/elsewhere/d.tar",
                {"url": self.dir + "/e.tar"},
            ],
            rank=3,
        )
        self.assertEqual(len(self.calls), 1)
        where, request, arg = self.calls[0]
        self.assertEqual((where, request, len(arg)), (self.dir, 0x5FFF5350, 8191))
        self.assertEqual(self.text(), "new 3\na.tar\nsub/b.tar\nc.tar\ne.tar\n")

    def test_long_plan_is_split(self):
        names = [f"{self.dir}/train-{i:06}.tar" for i in range(2000)]
        shardwell.plan(names)
        got = []
        for i, (_, _, arg) in enumerate(self.calls):
            self.assertLessEqual(len(arg), 8191)
            head, *lines = self.text(i).splitlines()
            self.assertEqual(head.split(" ")[0], "more" if i else "new")
            got += lines
        self.assertEqual(got, [os.path.basename(n) for n in names])

    def test_skips_unencodable_names(self):
        shardwell.plan([self.dir + "/a\nb", self.dir + "/" + "x" * 9000, self.dir + "/c"], rank="r\n\x1b")
        self.assertEqual(self.text(), "new r\nc\n")

    def test_skips_invalid_paths(self):
        shardwell.plan([self.dir + "/a", self.dir + "/x\0/b", self.dir + "/\ud800", self.dir + "/c"], rank="")
        self.assertEqual(self.text(), "new \na\nc\n")

    def test_truncates_plan(self):
        with mock.patch.object(shardwell, "_MAX_NAMES", 5):
            self.assertEqual(len(shardwell.plan(self.dir + "/{1..9}", rank="")), 9)
        self.assertEqual(self.text(), "new \n1\n2\n3\n4\n5\n")

    def test_ignores_ioctl_error(self):
        with mock.patch("fcntl.ioctl", side_effect=OSError(95, "not supported")):
            self.assertEqual(shardwell.plan([self.dir + "/a"]), [self.dir + "/a"])

    def test_sliding_window(self):
        names = [f"s-{i:04}" for i in range(600)]
        for at, shard in enumerate(shardwell.ahead(self.dir + "/" + n for n in names)):
            self.assertEqual(shard, self.dir + "/" + names[at])
            given = self.text(-1).splitlines()[1:]
            self.assertLessEqual(set(names[at + 1 : at + 101]), set(given))
        self.assertEqual(len(self.calls), 4)  # 256 at first, then 128, 128 and 88

    def test_worker_label(self):
        fake = types.SimpleNamespace(get_worker_info=lambda: types.SimpleNamespace(id=2))
        with mock.patch.dict(sys.modules, {"torch.utils.data": fake}), mock.patch.dict(os.environ, {"RANK": "5"}):
            shardwell.plan([self.dir + "/a"])
        self.assertEqual(self.text(), "new 5.2\na\n")


if __name__ == "__main__":
    unittest.main()
