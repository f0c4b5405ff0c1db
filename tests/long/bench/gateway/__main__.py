"""Measures the gateway against direct connections and HAProxy in the same run, and beside Sandboxes that misbehave.

It needs no cluster and no root, and all traffic stays in its own network namespaces. It exits with 1 if a limit is
missed.
"""

import argparse
import sys

from tests.long.bench.gateway import distance, events, neighbours, requests

# Each part prints its figures, and yields the limits that it has missed.
PARTS = {
    "requests": requests.measure,
    "download": distance.measure_download,
    "apt": distance.measure_apt,
    "posts": distance.measure_posts,
    "events": events.measure_cpu,
    "memory": events.measure_memory,
    "names": neighbours.measure_names,
    "floods": neighbours.measure_floods,
    "stalls": neighbours.measure_stalls,
}


def main():
    parser = argparse.ArgumentParser(prog="make bench-gateway", description=__doc__)
    parser.add_argument("--parts", default=",".join(PARTS), help="what to measure (default: %(default)s)")
    parser.add_argument("--pairs", type=int, default=300, help="new requests of each kind for a ratio")
    parser.add_argument("--seconds", type=float, default=6, help="how long a neighbour or a load of events is watched")
    options = parser.parse_args()
    parts = [PARTS[name] for name in options.parts.split(",")]
    misses = [miss for part in parts for miss in part(options)]
    for miss in misses:
        print("MISSED:", miss)
    sys.exit(1 if misses else 0)


if __name__ == "__main__":
    main()
