"""The seeds of the tests that draw their own examples. `make test SEED=n` chooses the first."""

import os

FIRST_SEED = int(os.environ.get("SANDBERTH_SEED", "1"))
