"""Packs what the hosts get: the runner, the pickled calls, and the modules that they may lack."""
import hashlib
import io
import marshal
import secrets
import sys
import sysconfig
import tarfile
import zipfile
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from importlib.util import MAGIC_NUMBER
from inspect import getattr_static
from pathlib import Path
from types import CodeType
from typing import Any

import cloudpickle  # type: ignore[import-untyped]

from . import runner

# The servers' limits for an array and for an Upload, less some space for the modules.
CALLS_MAX = 1_000_000
BYTES_MAX = 4_000_000_000
# This package needs the Kubernetes client, which the hosts lack. The others are the program itself.
NEVER_SENT = {"stoa_framework", "__main__", "__mp_main__"}
# The flags of a .pyc that is not compared with its source, and the unused hash (PEP 552).
UNCHECKED_PYC = b"\x01\0\0\0" + bytes(8)


class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
    """Keeps the file names of code, which cloudpickle drops. Tracebacks need them."""

    def reducer_override(self, value: object) -> Any:
        if isinstance(value, CodeType):
            # From version 3, the bytes depend on reference counts, so equal functions would be sent twice.
            return marshal.loads, (marshal.dumps(value, 2),)
        return super().reducer_override(value)


def dumps(value: object) -> bytes:
    pickled = io.BytesIO()
    Pickler(pickled).dump(value)
    return pickled.getvalue()


class CallFiles:
    """The calls of one array. Equal pickles are stored once, and a call reads only its own two."""

    def __init__(self) -> None:
        # Only the user can read her Upload. So a result that starts with this does not come from a colleague who has
        # changed the Job, and is safe to unpickle.
        self.token = secrets.token_hex(runner.TOKEN_BYTES // 2).encode()
        self.count = 0
        self.size = 0
        self._pickles = io.BytesIO()
        self._offsets: dict[bytes, int] = {}
        self._table = bytearray(self.token)

    def store(self, pickled: bytes) -> int:
        """Returns the offset of a pickle."""
        offset = self._offsets.setdefault(hashlib.sha256(pickled).digest(), self.size)
        if offset == self.size:
            self.size += self._pickles.write(pickled)
        return offset

    def add(self, function_offset: int, arguments: bytes) -> int:
        """Returns the index of the new call."""
        for offset in function_offset, self.store(arguments):
            self._table += offset.to_bytes(runner.OFFSET_BYTES, "little")
        self.count += 1
        return self.count - 1

    def into_tar(self) -> memoryview:
        """Returns the content of the Upload, and frees the pickles."""
        files = {
            # These come first, so that a large argument of an earlier array tends to have the same chunks.
            runner.PICKLES: self._pickles,
            runner.TABLE: io.BytesIO(self._table),
            runner.MODULES: zip_modules(),
            runner.SCRIPT: io.BytesIO(Path(runner.__file__).read_bytes()),
        }
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as tar:
            for name, content in files.items():
                entry = tarfile.TarInfo(name)
                entry.size = content.seek(0, io.SEEK_END)
                content.seek(0)
                tar.addfile(entry, content)
                content.close()
        self._offsets.clear()
        return packed.getbuffer()


def zip_modules() -> io.BytesIO:
    """Returns cloudpickle and the user's modules with their bytecode, which each call would otherwise compile."""
    sources = dict(own_sources()) | dict(package_sources("cloudpickle", Path(cloudpickle.__file__).parent))
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        # A package without `__init__.py` is found only by the entry of its directory.
        for directory in sorted({parent for name in sources for parent in name.parents[:-1]}):
            archive.writestr(f"{directory.as_posix()}/", b"")
        for name, path in sources.items():
            # The import of a file that is gone or invalid fails on the host, if a call needs it.
            with suppress(OSError, SyntaxError, ValueError):
                source = path.read_bytes()
                archive.writestr(name.as_posix(), source)
                archive.writestr(f"{name.as_posix()}c", bytecode(source, name.as_posix()))
    return packed


@lru_cache(maxsize=4096)
def bytecode(source: bytes, name: str) -> bytes:
    return MAGIC_NUMBER + UNCHECKED_PYC + marshal.dumps(compile(source, name, "exec", dont_inherit=True))


def own_sources() -> Iterator[tuple[Path, Path]]:
    """Yields the name in the archive and the path of each imported module that is not installed.

    A package is sent with all its Python files, since a function may import more of them. One with compiled code is
    not sent, because its Python half would hide a whole copy on the hosts.
    """
    modules: dict[str, Path] = {}
    for name, module in sys.modules.copy().items():
        top = name.partition(".")[0]
        if top in NEVER_SENT or top in sys.stdlib_module_names:
            continue
        # An ordinary lookup would load a lazy module.
        file = getattr_static(module, "__file__", None)
        if isinstance(file, str) and not is_installed(file):
            modules[name] = Path(file)

    compiled = {name.partition(".")[0] for name, path in modules.items() if path.suffix != ".py"}
    for name, path in modules.items():
        if name.partition(".")[0] in compiled or name.rpartition(".")[0] in modules:
            continue
        if path.name == "__init__.py":
            yield from package_sources(name, path.parent)
        else:
            yield Path(f"{name.replace('.', '/')}.py"), path


def package_sources(name: str, directory: Path) -> Iterator[tuple[Path, Path]]:
    for path in directory.rglob("*.py"):
        relative = path.relative_to(directory)
        if all(part.isidentifier() for part in relative.parent.parts):
            yield Path(*name.split("."), relative), path


@lru_cache(maxsize=16_384)
def is_installed(file: str) -> bool:
    path = Path(file)
    return bool({"site-packages", "dist-packages"} & set(path.parts)) or path.is_relative_to(sysconfig.get_path("stdlib"))
