"""Writes the file that its argument names if SIGUSR1 arrives, and then exits."""
import signal
import sys
from pathlib import Path

signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
signal.sigwait([signal.SIGUSR1])
Path(sys.argv[1]).write_text("saved\n")
