"""Turns the file or the row of a run into the value or the exception of its call."""
import linecache
import pickle
import re
from typing import NamedTuple

from .._objects import Json
from . import runner

# A frame of a traceback that no line of source follows.
BARE_FRAME = re.compile(r'^  File "(.+)", line (\d+), in .*\n(?!    )', re.MULTILINE)
REMEDIES = {
    "MemoryLimit": "pass a larger `mem` to the Executor",
    "DeadlineExceeded": "pass a longer `time` to the Executor",
    "DiskLimit": "pass a larger `disk` to the Executor",
    "LaunchFailed": "if the hosts lack this Python, pass `python` or `image` to the Executor",
}


class CallError(Exception):
    """A call has ended without a value, and without an exception that can be raised here.

    `reason` is that of `stoa runs` or of the Job, such as `MemoryLimit`, `DeadlineExceeded` or `Cancelled`. Or it is
    `Deleted`, `WrongPython`, `UnpicklableException`, `NoResult` or `ResultLost`.
    """

    def __init__(self, reason: str, message: str) -> None:
        super().__init__(reason, message)
        self.reason = reason

    def __str__(self) -> str:
        return f"{self.reason}: {self.args[1]}"


class RemoteTraceback(Exception):
    """The `__cause__` of an exception from a host."""


class Outcome(NamedTuple):
    value: object = None
    error: BaseException | None = None


class Run(NamedTuple):
    """A row of a RunHistory."""

    number: int
    source: Json
    result: Json

    @property
    def may_have_raised(self) -> bool:
        return (self.result.get("reason"), self.result.get("exitCode")) == ("CommandFailed", 1)

    def error(self, name: str) -> CallError:
        reason = self.result.get("reason") or self.result["state"]
        place = f" on agent {self.source['agent']}" if "agent" in self.source else ""
        remedy = REMEDIES.get(reason, f"see `stoa logs {name}`")
        return CallError(reason, f"{name} has failed{place}: {self.result.get('message', 'no message')}; {remedy}")


def last_runs(tables: list[Json], indexes: set[int]) -> dict[int, Run]:
    """Returns the last run of each of these indexes that has a row."""
    runs: dict[int, Run] = {}
    for table in tables:
        for row in table.get("rows", "").splitlines():
            index, number, source, result = (int(cell) if cell else -1 for cell in row.split(",")[:4])
            if index in indexes and (index not in runs or runs[index].number <= number):
                runs[index] = Run(number, table["sources"][source] if source >= 0 else {}, table["results"][result])
    return runs


def decode(content: bytes, header: bytes, name: str) -> Outcome:
    """Reads the result file of the call `name`. Nothing is unpickled unless the file starts with `header`."""
    kind = content[len(header) : len(header) + 1]
    body = memoryview(content)[len(header) + 1 :]
    if not content.startswith(header) or not kind:
        return Outcome(error=CallError("NoResult", f"{name} has exited without a result; see `stoa logs {name}`"))
    if kind == runner.WRONG_PYTHON:
        remedy = "pass a `python` or an `image` of this version to the Executor"
        message = f"the host of {name} has {bytes(body).decode()}, but this program runs in {runner.PYTHON}; {remedy}"
        return Outcome(error=CallError("WrongPython", message))

    try:
        loaded = pickle.loads(body)
    except Exception as error:  # noqa: BLE001 (only this call fails)
        return Outcome(error=error)
    if kind == runner.VALUE:
        return Outcome(loaded)
    text, pickled = loaded
    return Outcome(error=remote_exception(text, pickled, name))


def remote_exception(text: str, pickled: bytes, name: str) -> BaseException:
    error: object
    try:
        error = pickle.loads(pickled)
    except Exception:  # noqa: BLE001 (a constructor with other arguments than `args` is common)
        error = None
    if not isinstance(error, BaseException):
        # The lines of frames are indented. What follows the last is the type and the message.
        summary = re.split(r'^  File .*\n(?:  .*\n)*', text, flags=re.MULTILINE)[-1].strip()
        error = CallError("UnpicklableException", f"{name} has raised {summary}")
    error.__cause__ = RemoteTraceback(f"in {name}\n{BARE_FRAME.sub(with_source, text).rstrip()}")
    return error


def with_source(frame: re.Match[str]) -> str:
    """The hosts lack the source of the main program or notebook."""
    line = linecache.getline(frame[1], int(frame[2])).strip()
    return f"{frame[0]}    {line}\n" if line else frame[0]
