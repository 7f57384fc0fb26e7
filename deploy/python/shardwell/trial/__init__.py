"""Measure on your own nodes whether a training job gains from Shardwell: python -m shardwell.trial --help.

    __main__  options, signals and the exit status
    phases    checks the input, and runs each phase from the bucket and through the mount
    job       the load: paced epochs and unpaced reads
    stores    the ways to a file
    group     connects the ranks
    report    the table and its notes
    verdict   what the figures mean for the job

The modules are not a stable API. They do not import the parent package, so that one ConfigMap can hold them.
"""

from typing import Any

File = tuple[str, int]  # a relative name, and a size in bytes
Part = tuple[str, int, int]  # a file's name, and an offset and a length in bytes
Stream = list[Part]  # what one worker reads, in order
Record = dict[str, Any]  # a JSON object


class TrialError(Exception):
    """A failure whose message tells the user what to do."""
