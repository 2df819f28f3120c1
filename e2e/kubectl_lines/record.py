"""Reads and writes the record of a release: one row of JSON for each line, and one for each value that rows refer to."""
import hashlib
import json
import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from fixture import Object
from generator import Line

DIRECTORY = Path(__file__).resolve().parent / "released"
LINES = DIRECTORY / "lines.jsonl"
VALUES = DIRECTORY / "values.jsonl"
# A shorter text is easier to read in place.
SHARED_TEXT_CHARS_MIN = 120
SEPARATOR = "---\n"


@dataclass
class Entry:
    """Holds the line itself, so that the generators may change after a release."""

    seed: int
    command: str
    manifests: str
    # `code`, `stored`, and `output` if it is for programs.
    result: Object

    def line(self) -> Line:
        verb, *words = shlex.split(self.command)
        return Line(verb, operands=words, manifests=self.manifests)


def compact(value: object, sort_keys: bool = True) -> str:
    return json.dumps(value, separators=(",", ":"), sort_keys=sort_keys)


def share(value: Any, shared: Object) -> Any:
    """Moves objects and long texts, which recur in many lines, to `shared`. Returns the value with their names."""
    if isinstance(value, list):
        return [share(item, shared) for item in value]
    if isinstance(value, dict):
        value = {name: share(item, shared) for name, item in sorted(value.items())}
        if "kind" not in value or "name" not in value.get("metadata", {}):
            return value
        label = f"{value['kind']}/{value['metadata']['name']}"
    elif isinstance(value, str) and len(value) >= SHARED_TEXT_CHARS_MIN:
        label = "text"
    else:
        return value
    name = f"@{label}.{hashlib.sha256(compact(value).encode()).hexdigest()[:8]}"
    shared[name] = value
    return name


def expand(value: Any, shared: Object) -> Any:
    if isinstance(value, list):
        return [expand(item, shared) for item in value]
    if isinstance(value, dict):
        return {name: expand(item, shared) for name, item in value.items()}
    return expand(shared[value], shared) if value in shared else value


def load() -> dict[int, Entry]:
    shared = dict(map(json.loads, VALUES.read_text().splitlines()))
    rows = [expand(json.loads(text), shared) for text in LINES.read_text().splitlines()]
    entries = [Entry(row.pop("seed"), row.pop("line"), SEPARATOR.join(row.pop("input", [])), row) for row in rows]
    return {entry.seed: entry for entry in entries}


def save(entries: dict[int, Entry]) -> None:
    shared: Object = {}
    rows = []
    for seed, entry in sorted(entries.items()):
        stdin = {"input": entry.manifests.split(SEPARATOR)} if entry.manifests else {}
        rows.append({"seed": seed, "line": entry.command, **share(stdin, shared), **share(entry.result, shared)})
    DIRECTORY.mkdir(exist_ok=True)
    LINES.write_text("".join(f"{compact(row, sort_keys=False)}\n" for row in rows))
    VALUES.write_text("".join(f"{compact(pair)}\n" for pair in sorted(shared.items())))
