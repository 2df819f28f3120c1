"""Tests of results.py, with small commands in place of the benchmarks."""
import os
import tempfile
import unittest
from pathlib import Path
from unittest.mock import patch

import results
from results import ResultsError, Section

OUTPUT = """\
put, 1 client          12345.6 /s   ≥ 2   met   544.00
put, 1 client: p99     0.5 ms
memory: p99 100 to 103, +3.0%
twice 1
twice 2
"""
PAGE = "method\n<!-- results: second -->\nold\n<!-- end -->\nlimits\n"


def render(text: str) -> str:
    return results.render(Section("own", text), lambda _: OUTPUT)


class ResultsTest(unittest.TestCase):
    def test_a_placeholder_selects_and_rounds_a_number(self) -> None:
        text = "{put, 1 client} {put, 1 client#-1} {client: p99} {memory:} {memory:#2}"
        self.assertEqual(render(text), "12,300 544 0.5 100 +3")

    def test_a_missing_or_ambiguous_number_is_an_error(self) -> None:
        for text in "{get}", "{twice}", "{memory:#3}", "{emory:}":
            self.assertRaises(ResultsError, render, text)

    def test_every_section_has_one_region(self) -> None:
        regions = [found[2] for page in results.PAGES for found in results.REGION.finditer(page.read_text())]
        self.assertCountEqual(regions, ["conditions", *results.read_plan()[1]])

    def test_a_run_continues_with_the_same_binaries_only(self) -> None:
        directory = Path(self.enterContext(tempfile.TemporaryDirectory()))
        page = directory / "page.md"
        for name in page.name, *results.PROGRAMS:
            (directory / name).write_text(PAGE)
        sections = [
            Section("first", "", 'echo >>"$DIR/runs"; echo runs $(wc -l <"$DIR/runs")'),
            Section("second", "{rate} after run {first/runs}\n", 'cat "$DIR/result"'),
        ]
        self.enterContext(patch.dict(os.environ, DIR=str(directory), TRACE=os.devnull))
        self.enterContext(patch("results.PAGES", [page]))
        self.enterContext(patch("results.read_plan", return_value=({}, {it.name: it for it in sections})))
        self.enterContext(patch("results.wait_until_idle"))

        def publish() -> str:
            results.publish(directory, directory, Path("unused"))
            return page.read_text()

        self.assertRaisesRegex(ResultsError, "second: the command has exited with 1", publish)
        self.assertEqual(page.read_text(), PAGE)
        (directory / "result").write_text("rate 7\n")
        self.assertEqual(publish(), PAGE.replace("old", '\n7 after run 1\n\n```sh\ncat "$DIR/result"\n```\n'))
        (directory / "stoa").write_text("another build")
        self.assertIn("7 after run 2", publish())
