"""Runs a trial in namespaces of its own, where it can build hosts with shell commands."""
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

# The shell is process 1. It reaps the stopped servers, and every process ends with it.
UNSHARE = ["unshare", "-nmpuf", "--kill-child", "--mount-proc", "bash", "-c", 'ip link set lo up; "$@"; exit', "-"]
INHERITED = ("YEARS", "LAB_PYTHON", "MPICH_")


def sh(script: str, stdin: str = "") -> str:
    return subprocess.check_output(["bash", "-eo", "pipefail", "-c", script], input=stdin, text=True, timeout=300)


def attempt(script: str) -> str:
    """Returns the output, which is empty after a failure."""
    done = subprocess.run(["bash", "-c", script], capture_output=True, text=True, check=False)
    return "" if done.returncode else done.stdout.strip()


def run_isolated() -> NoReturn:
    """Runs this program again with the same arguments and `--isolated`."""
    sys.exit(subprocess.call([*UNSHARE, sys.executable, "-B", *sys.argv, "--isolated"]))


def isolate(stoa: str, arguments: list[str], variables: Callable[[Path], dict[str, str]], link: str = "stoa") -> None:
    """Runs this program again with `--isolated` and the arguments, in a new directory that stays after a failure.

    `link` there leads to the binary, and is in PATH. `variables` returns further variables for that directory.
    """
    directory = Path(tempfile.mkdtemp(prefix="stoa-trial-"))
    directory.chmod(0o755)
    binary = directory / link
    binary.parent.mkdir(exist_ok=True)
    binary.symlink_to(Path(stoa).resolve())
    env = {"PATH": f"{binary.parent}:{os.environ['PATH']}", "HOME": str(directory), "KUBECONFIG": "s1/kubeconfig"}
    command = [*UNSHARE, sys.executable, "-Bu", os.path.abspath(sys.argv[0]), "--isolated", *arguments]
    if subprocess.call(command, cwd=directory, env=env | variables(directory)):
        sys.exit(f"failed; the logs are in {directory}")
    shutil.rmtree(directory)


def main(trial: Callable[[], None], usage: str) -> None:
    """Calls `trial` in isolation, for a program whose only argument is the binary."""
    if len(sys.argv) != 2:
        sys.exit(usage)
    if sys.argv[1] == "--isolated":
        trial()
        return
    inherited = {name: value for name, value in os.environ.items() if name.startswith(INHERITED)}
    isolate(sys.argv[1], [], lambda _: inherited | {"PGUSER": "web", "PGDATABASE": "postgres"})
