"""Sets of indexes, which the API writes as `1,3-5`."""
from collections.abc import Iterable, Iterator
from itertools import groupby


def parse_indexes(text: str) -> Iterator[range]:
    for part in filter(None, text.split(",")):
        first, _, last = part.partition("-")
        yield range(int(first), int(last or first) + 1)


def format_indexes(indexes: Iterable[int]) -> str:
    parts = []
    for _, pairs in groupby(enumerate(sorted(set(indexes))), lambda pair: pair[1] - pair[0]):
        first, *others = (index for _, index in pairs)
        parts.append(f"{first}-{others[-1]}" if others else str(first))
    return ",".join(parts)


def flagged_among(flags: bytearray, text: str) -> list[int]:
    """Returns the indexes of a set whose flag is 1. It skips the others quickly, since they are soon most."""
    found = []
    for span in parse_indexes(text):
        index = span.start - 1
        while (index := flags.find(1, index + 1, span.stop)) >= 0:
            found.append(index)
    return found
