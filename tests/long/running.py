"""Runs a script that starts a cluster, so that SIGTERM and a closed terminal unwind it as Ctrl-C does."""

import sys

from sandberth.cli.common.outcome import interruptible


def run_script(main):
    try:
        with interruptible():
            sys.exit(main())
    except KeyboardInterrupt:
        print("interrupted; what was started has been stopped", file=sys.stderr)
        sys.exit(130)
