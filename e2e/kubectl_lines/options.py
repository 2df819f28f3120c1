"""Parses the arguments that both campaigns take."""
import argparse
import shutil
from pathlib import Path


def program(name: str) -> str:
    if path := shutil.which(name):
        return str(Path(path).absolute())
    raise argparse.ArgumentTypeError(f"{name} is not an executable file")


def seed_range(text: str) -> range:
    start, end = text.split("..")
    if seeds := range(int(start), int(end)):
        return seeds
    raise argparse.ArgumentTypeError(f"{text} is empty: TO is not included")
