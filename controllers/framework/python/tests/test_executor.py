"""The parts of `Executor`, with the real runner and without a cluster."""
import io
import os
import subprocess
import sys
import tarfile
import threading
import unittest
from datetime import timedelta
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from unittest.mock import Mock, patch

import own_module
from stoa_framework import ApiError, Object
from stoa_framework._executor import array, runner
from stoa_framework._executor.executor import batch_end
from stoa_framework._executor.files import CallFiles, dumps
from stoa_framework._executor.indexes import flagged_among, format_indexes
from stoa_framework._executor.job import JobTemplate, name_prefix
from stoa_framework._executor.results import Run, decode, last_runs
from stoa_framework._executor.retention import DeliveredArray, Retention


def template(**fields):
    defaults = dict(cpus=1, mem=None, disk=None, gpus=0, time=None, image=None, python="python3", env={}, parallelism=9)
    return JobTemplate(**defaults | fields)


class RunnerTest(unittest.TestCase):
    def call(self, function, *args, python=runner.PYTHON):
        files = CallFiles()
        files.add(files.store(b"another call's function"), b"and its arguments")
        index = files.add(files.store(dumps(function)), dumps((args, {})))
        with TemporaryDirectory() as sandbox, tarfile.open(fileobj=io.BytesIO(files.into_tar())) as tar:
            for entry in tar:
                Path(sandbox, entry.name).write_bytes(tar.extractfile(entry).read())
            # With -S, the interpreter has no installed packages.
            command = [sys.executable, "-S", runner.SCRIPT, python]
            env = {"JOB_COMPLETION_INDEX": str(index)}
            self.code = subprocess.run(command, cwd=sandbox, env=env, capture_output=True).returncode
            content = Path(sandbox, runner.RESULT).read_bytes()
        return decode(content, runner.result_header(files.token, index), "job_1")

    def test_a_class_of_the_program_returns_as_itself(self):
        class Point:
            pass

        self.assertIsInstance(self.call(lambda: os.chdir("/") or Point()).value, Point)
        self.assertEqual(self.code, 0)

    def test_an_exception_has_its_frames_with_their_source(self):
        error = self.call(lambda number: own_module.halve(number), 7).error
        self.assertEqual((repr(error), self.code), ("ValueError('7 is odd')", 1))
        self.assertRegex(str(error.__cause__), r'test_executor.py", line \d+, in <lambda>\n    error = self.call')
        self.assertRegex(str(error.__cause__), r"in halve\n    raise ValueError")

    def test_what_cannot_be_pickled_is_described(self):
        def raise_lock():
            raise KeyError(threading.Lock())

        for function, text in (own_module.raise_unloadable, "Unloadable: this and that"), (raise_lock, "KeyError: <"):
            error = self.call(function).error
            self.assertRegex(str(error), f"^UnpicklableException: job_1 has raised .*{text}")
            self.assertIn(function.__name__, str(error.__cause__))
        self.assertIn("cannot pickle", str(self.call(lambda: [bytes(1 << 20), threading.Lock()]).error))

    def test_another_python_is_named(self):
        self.assertRegex(str(self.call(int, python="cpython-3.0").error), f"^WrongPython: .* has {runner.PYTHON}")

    def test_a_file_without_the_token_is_not_unpickled(self):
        forged = runner.result_header(b"guess", 1) + runner.VALUE + dumps(5)
        self.assertEqual(decode(forged, runner.result_header(b"token", 1), "job_1").error.reason, "NoResult")


class PartsTest(unittest.TestCase):
    def test_equal_pickles_are_stored_once(self):
        files = CallFiles()
        self.assertEqual([files.store(pickled) for pickled in (b"abc", b"de", b"abc", b"f")], [0, 3, 0, 5])

    def test_sets_of_indexes(self):
        self.assertEqual(format_indexes([5, 1, 3, 4, 4, 9]), "1,3-5,9")
        self.assertEqual(flagged_among(bytearray([1, 1, 1, 0, 1, 1]), "0,2-4,8-9"), [0, 2, 4])

    def test_the_last_run_of_an_index_counts(self):
        head = {"rows": "7,1,,0,0,,,\n8,0,,0,0,,,\n", "results": [{"state": "Failed"}]}
        chunk = {"rows": "7,0,0,0,0,1,1,1\n", "sources": [{"uid": "u"}], "results": [{"state": "Lost"}]}
        self.assertEqual(last_runs([head, chunk], {7}), {7: Run(1, {}, {"state": "Failed"})})

    def test_the_job_has_the_resources(self):
        job = template(cpus=0.7, mem="1Gi", gpus=2, time="1h30min", image="python").manifest("j", "files-1", [1, 2, 4])
        pod = job["spec"]["template"]["spec"]
        limits = {"memory": "1Gi", "nvidia.com/gpu": "2"}
        self.assertEqual(pod["containers"][0]["resources"], {"requests": {"cpu": "700m"} | limits, "limits": limits})
        self.assertEqual((pod["activeDeadlineSeconds"], pod.get("runtimeClassName")), (5400, None))
        self.assertEqual(job["metadata"]["annotations"], {"stoa.dev/indexes": "1-2,4"})
        self.assertEqual((job["spec"]["completions"], job["spec"]["parallelism"]), (5, 3))

    def test_ambiguous_resources_are_refused(self):
        for fields in {"mem": "512m"}, {"mem": 512}, {"time": "01:30"}, {"time": timedelta(0)}, {"cpus": 0}:
            self.assertRaises(ValueError, template, **fields)

    def test_any_function_gives_a_valid_name(self):
        functions = [lambda: 0, partial(own_module.raise_unloadable), object()]
        self.assertEqual(list(map(name_prefix, functions)), ["lambda", "raise-unloadable", "call"])

    def test_an_hour_of_slow_submissions_makes_few_arrays(self):
        now = arrays = 0
        while now < 3600:
            now = batch_end(now, now, arrays)
            arrays += 1
        self.assertLess(arrays, 150)

    def test_the_oldest_delivered_arrays_go(self):
        retention = Retention()
        small = [DeliveredArray(None, [], str(number), 1) for number in range(51)]
        self.assertEqual([old for new in small for old in retention.displace(new)], small[:1])
        self.assertEqual(retention.displace(DeliveredArray(None, [], "large", 1 << 30)), small[1:])


@patch.multiple(array, LOST_AFTER=0, POLL_INTERVAL=0, RETENTION=Mock())
class LostHostTest(unittest.TestCase):
    """Both calls have succeeded, and the host of the second does not respond."""

    def run_array(self, lost_jobs):
        client = Mock(upload=lambda content: "files-1")
        calls = array.CallArray(client, template(), "job", 0)
        futures = [calls.add(0, b"arguments") for _ in range(2)]

        def results(job, indexes):
            if 1 in indexes and client.create_job.call_count <= lost_jobs:
                raise ApiError(503, {"message": "a1 is down"})
            return [(index, runner.result_header(calls.files.token, index) + b"V" + dumps(index)) for index in indexes]

        client.create_job = Mock(side_effect=Object)
        client.current = lambda job: Object({"status": {"completedIndexes": "0-1"}})
        client.last_runs = lambda job, indexes: {index: Run(0, {"agent": f"a{index}"}, {}) for index in indexes}
        client.results = results
        with self.assertLogs("stoa_framework"):
            calls.run()
        self.assertEqual(client.create_job.call_args.args[0]["metadata"]["annotations"], {"stoa.dev/indexes": "1"})
        self.assertEqual(futures[0].result(0), 0)
        return futures[1]

    def test_only_the_lost_call_runs_again(self):
        self.assertEqual(self.run_array(lost_jobs=1).result(0), 1)

    def test_it_does_not_run_for_ever(self):
        self.assertRegex(str(self.run_array(lost_jobs=9).exception(0)), "^ResultLost: .*a1 is down")
