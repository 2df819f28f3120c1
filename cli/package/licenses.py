#!/usr/bin/env python3
"""Prints the licence texts and notices of the third-party code in `stoa` and `libmesos.so`, for this host."""
import html
import json
import re
import subprocess
import sys
from collections import defaultdict
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
APACHE = ROOT / "LICENSE"
# Also matches below a crate's root, where bundled code such as mimalloc has its own licence.
LICENSE_PATH = re.compile(r"(^|/)\.?((un)?licen[sc]e|copying|copyright|notice)", re.IGNORECASE)
HEADER = """Third-party software in Stoa

Stoa contains tables derived from the API definitions of Kubernetes (The Kubernetes Authors) and of Apache Mesos
(The Apache Software Foundation), and Rust's standard library. It uses them under the Apache License 2.0.
It also contains the crates below, unchanged. Cargo's default registry has the source code of each."""


@dataclass
class Crate:
    """A package from the registry. Its title is its name and version, as `cargo tree` prints them."""

    title: str
    license: str
    repository: str
    files: list[Path]


def output(*command: str) -> str:
    return subprocess.check_output(command, cwd=ROOT, encoding="utf-8").strip()


def linked_crates() -> list[Crate]:
    # `cargo metadata` alone would include what only the tests and their features need.
    tree = output("cargo", "tree", "--locked", "-p", "stoa", "-p", "stoa-libmesos", "--edges=normal", "--prefix=none")
    linked = {" ".join(line.split()[:2]) for line in tree.splitlines()}
    host = output("rustc", "--print", "host-tuple")
    metadata = json.loads(output("cargo", "metadata", "--locked", "--format-version=1", "--filter-platform", host))
    crates = []
    for package in metadata["packages"]:
        title = f"{package['name']} v{package['version']}"
        if package["source"] and title in linked:
            files = license_files(Path(package["manifest_path"]).parent)
            crates.append(Crate(title, package["license"] or "", package["repository"] or "", files))
    return crates


def license_files(directory: Path) -> list[Path]:
    named = (it for it in directory.rglob("*") if LICENSE_PATH.search(str(it.relative_to(directory))))
    return sorted(it for it in named if it.is_file() and it.suffix != ".rs")


def substitute_files(crate: Crate, crates: list[Crate]) -> list[Path]:
    """Returns the licence of a crate that was published without its text."""
    for other in crates:
        if other.files and crate.repository and (other.repository, other.license) == (crate.repository, crate.license):
            return other.files
    # Unlike most licences, this one has the same text for every author.
    if "Apache-2.0" in re.split(r" OR |/", crate.license):
        return [APACHE]
    sys.exit(f"{crate.title} has no text for its licence: {crate.license}")


def standard_library_notices() -> str:
    """Returns the notices that come with the toolchain. Some distributions omit them."""
    page = Path(output("rustc", "--print", "sysroot"), "share/doc/rust/COPYRIGHT-library.html")
    if not page.exists():
        return APACHE.read_text(encoding="utf-8")
    text = html.unescape(re.sub(r"<[^>]*>", "", page.read_text(encoding="utf-8")))
    return re.sub(r"\n\s*\n", "\n\n", text)


def main() -> None:
    crates = linked_crates()
    users: dict[str, set[str]] = defaultdict(set)
    for crate in crates:
        for file in crate.files or substitute_files(crate, crates):
            users[file.read_text(encoding="utf-8", errors="replace")].add(f"{crate.title} ({crate.license})")
    users[standard_library_notices()].add("Rust's standard library")
    print(HEADER)
    for text, titles in users.items():
        print("", "=" * 80, *sorted(titles), "-" * 80, text.strip("\n"), sep="\n")


if __name__ == "__main__":
    main()
