"""`Executor` in the cluster of `$KUBECONFIG`, with the program `$STOA`. Run it as `python -m tests.executor_in_cluster`."""
import os
import signal
import subprocess
import sys
import time
import unittest
from concurrent.futures import TimeoutError, as_completed, wait

from stoa_framework import CallError, Executor

from tests.own_module import halve

TIMEOUT = 60
# A tenant cannot run an interpreter in root's home directory.
SYSTEM_PYTHON = f"/usr/bin/python3.{sys.version_info.minor}"
PYTHON = SYSTEM_PYTHON if os.path.exists(SYSTEM_PYTHON) else os.path.realpath(sys.executable)


def stoa(*args):
    return subprocess.check_output([os.environ["STOA"], *args], text=True)


def until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


class ExecutorTest(unittest.TestCase):
    def executor(self, **arguments):
        pool = Executor(**{"python": PYTHON, "cpus": 0.5} | arguments)
        self.addCleanup(pool.shutdown, cancel_futures=True)
        return pool

    def assert_fails(self, future, reason):
        error = future.exception(TIMEOUT)
        self.assertIsInstance(error, CallError)
        self.assertEqual(error.reason, reason, error)

    def test_values_and_exceptions_arrive(self):
        pool = self.executor(env={"WORD": "$(HOME)$$"})
        sums = pool.map(lambda a, b: a + b, range(7), range(10, 99), chunksize=3, timeout=TIMEOUT)
        even, odd = pool.submit(halve, 8), pool.submit(halve, number=7)
        large = os.urandom(3 << 20)
        echo = pool.submit(lambda data: (data, os.environ["WORD"]), large)

        self.assertEqual(len(list(as_completed([even, odd, echo], TIMEOUT))), 3)
        self.assertEqual(list(sums), list(range(10, 24, 2)))
        self.assertEqual(even.result(), 4)
        self.assertTrue(echo.result() == (large, "$(HOME)$$"))
        self.assertRaisesRegex(ValueError, "7 is odd", odd.result)
        self.assertIn("in halve", str(odd.exception().__cause__))
        self.assertEqual(stoa("logs", even.name), "halving 8\n")
        self.assertIn("Failed", stoa("runs", odd.name))

        pool.shutdown()
        lifetime = stoa("get", f"job/{even.name.partition('_')[0]}", "-o=jsonpath={.spec.ttlSecondsAfterFinished}")
        self.assertEqual(lifetime.strip(), "3600")
        self.assertRaises(RuntimeError, pool.submit, halve, 2)

    def test_a_call_without_a_result_says_why(self):
        pool = self.executor()
        futures = {
            "CommandSignaled": pool.submit(signal.raise_signal, signal.SIGKILL),
            "CommandFailed": pool.submit(os._exit, 1),
            "NoResult": pool.submit(os._exit, 0),
            "DeadlineExceeded": self.executor(time=1).submit(time.sleep, 600),
            "LaunchFailed": self.executor(python="no-such-python").submit(int),
        }
        for reason, future in futures.items():
            self.assert_fails(future, reason)

    def test_calls_are_cancelled_here_and_in_the_cluster(self):
        pool = self.executor(parallelism=3)
        here, there, deleted = futures = [pool.submit(time.sleep, 600) for _ in range(3)]
        self.addCleanup(lambda: [future.cancel() for future in futures])
        until(lambda: here.running() and there.running())

        self.assertTrue(here.cancel())
        self.assertEqual(wait([here], TIMEOUT).done, {here})
        stoa("cancel", there.name)
        self.assert_fails(there, "Cancelled")
        until(lambda: "Killed" in stoa("runs", here.name))
        stoa("delete", f"job/{deleted.name.partition('_')[0]}")
        self.assert_fails(deleted, "Deleted")

        # The shutdown would wait for a call that the iterator had not cancelled.
        self.assertRaises(TimeoutError, list, pool.map(time.sleep, [600], timeout=0.5))
        pool.shutdown()


if __name__ == "__main__":
    unittest.main()
