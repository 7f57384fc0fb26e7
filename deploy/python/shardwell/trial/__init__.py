"""Measure on your own nodes whether a training job gains from Shardwell: python -m shardwell.trial --help.

    __main__  options, signals and the exit status
    phases    checks the input, and runs each phase from the bucket and through the mount
    job       the load: paced epochs and unpaced reads
    stores    the two ways to a file
    group     connects the ranks
    report    the table, its notes and the verdict

The modules are not a stable API. They do not import the parent package, so that one ConfigMap can hold them.
"""


class TrialError(Exception):
    """A failure whose message tells the user what to do."""
