"""Makes one call, in the sandbox of an index. Its argument is the client's `PYTHON`.

Every call pays for this file's imports, so it has few. It must be valid in Python 3.6, to report a wrong version.
"""
import gc
import io
import os
import sys

PYTHON = f"{sys.implementation.name}-{sys.version_info.major}.{sys.version_info.minor}"

SCRIPT = "stoa-call.py"
MODULES = "stoa-modules.zip"
PICKLES = "stoa-pickles"
# The token, and then two offsets in `PICKLES` for each index: those of its function and of its arguments.
TABLE = "stoa-table"
TOKEN_BYTES = 32
OFFSET_BYTES = 8
# The header, one of the three kinds below, and its content.
RESULT = "stoa-result"
VALUE = b"V"
EXCEPTION = b"E"
WRONG_PYTHON = b"P"


def result_header(token: bytes, index: int) -> bytes:
    return b"%s %d " % (token, index)


def call(function_offset: int, arguments_offset: int) -> object:
    import pickle

    with open(PICKLES, "rb") as pickles:
        pickles.seek(function_offset)
        function = pickle.load(pickles)
        pickles.seek(arguments_offset)
        args, kwargs = pickle.load(pickles)

    # A chunk of `map` has the arguments of several calls.
    if kwargs is None:
        return [function(*own) for own in args]
    return function(*args, **kwargs)


def write_outcome(result: io.BufferedWriter, function_offset: int, arguments_offset: int) -> int:
    """Makes the call, and returns the exit code."""
    # A short call is mostly this import. Collecting its objects, now or at the exit, would free nothing.
    gc.disable()
    import cloudpickle  # type: ignore[import-untyped]

    gc.freeze()
    gc.enable()

    start = result.tell()
    try:
        value = call(function_offset, arguments_offset)
        result.write(VALUE)
        cloudpickle.dump(value, result)
        return 0
    except BaseException as error:  # noqa: BLE001 (the caller gets it)
        import traceback

        text = traceback.format_exc()
        try:
            pickled = cloudpickle.dumps(error)
        except Exception:  # noqa: BLE001 (the caller still gets the text)
            pickled = b""
        result.seek(start)
        result.truncate()
        result.write(EXCEPTION)
        cloudpickle.dump((text, pickled), result)
        os.write(2, text.encode(errors="replace"))
        return 1


def main() -> int:
    index = int(os.environ["JOB_COMPLETION_INDEX"])
    with open(TABLE, "rb", buffering=0) as table:
        token = table.read(TOKEN_BYTES)
        table.seek(TOKEN_BYTES + index * 2 * OFFSET_BYTES)
        offsets = [int.from_bytes(table.read(OFFSET_BYTES), "little") for _ in range(2)]

    # The file is opened first, because the function may change the directory.
    with open(RESULT, "wb") as result:
        result.write(result_header(token, index))
        # Otherwise a child that the function forks could write the buffer again.
        result.flush()
        if sys.argv[1] != PYTHON:
            result.write(WRONG_PYTHON + PYTHON.encode())
            print(f"{sys.executable} is {PYTHON}, but the call needs {sys.argv[1]}", file=sys.stderr)
            return 1
        sys.path.insert(0, os.path.abspath(MODULES))
        return write_outcome(result, *offsets)


if __name__ == "__main__":
    sys.exit(main())
