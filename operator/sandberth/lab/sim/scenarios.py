"""The named scenarios: each is a set of defaults, and every option of the command line overrides one of them."""

from typing import Any

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.placement.sampling import Sampler
from sandberth.lab.sim.distributions import Distribution, fixed
from sandberth.lab.sim.settings import SimulationSettings
from sandberth.lab.sim.workload import DAY_SECONDS, FIRST_MIDNIGHT_SECONDS

# At 400 % overcommitment a Pod requests a quarter of its size. If it used all of it, a node would be busy long before
# it is full, and placement would prefer any other node, whatever its images or the target load.
_USES_ITS_REQUEST = 0.25

_CHURN: dict[str, Any] = {
    "duration": 600,
    "rate": 2,
    "rate_is_per_node": True,
    "arrivals": "poisson",
    "heartbeat_phase": "staggered",
    "lifetime": Distribution("exp", 60),
    "measure_after": 120,
}
_STORM: dict[str, Any] = {
    **_CHURN,
    "create_latency": Distribution("lognormal", 1, 0.5),
    "report_loss": 0.1,
    "report_delay": Distribution("uniform", 0.5, 2),
    "self_exit": 0.1,
    "projected_usage": True,
}

# Each entry says how a simulation scenario differs from the default scenario: 500 Sandboxes in 25 s on 10 nodes that
# report every 20 s. That default is the benchmark in the article about E2B's placement, on which Sandberth is based.
_DIFFERENCES: dict[str, dict[str, Any]] = {
    "article": {},
    # "BenchmarkPlacementDistribution" is what the article about E2B's sandbox placement calls the simulator's default
    # scenario.
    "BenchmarkPlacementDistribution": {},
    "no-reports": {"heartbeat": None},  # In this scenario, each node reports only once, at the start.
    "burst": {"burst": 500, "rate": 0, "create_latency": fixed(1)},
    "churn": _CHURN,
    "storm": _STORM,
    "unequal": {
        **_CHURN,
        "nodes": 99,
        "node_cpu": (48, 96, 192),
        "sandbox_cpu": (1, 2, 4, 8),
        # Each node gets 8/15 new Sandboxes per second. At an average size of 3.75 CPUs, that is 2 CPUs per second.
        "rate": 8 / 15,
        "sampler": Sampler.DECK,
        "projected_usage": True,
    },
    "chaos": {
        **_STORM,
        "nodes": 20,
        "node_cpu": (96, 192),
        "sandbox_cpu": (1, 2, 4),
        "rate": 1,
        "create_latency": Distribution("lognormal", 1, 1),
        "report_loss": 0.3,
        "report_delay": Distribution("uniform", 0.5, 5),
        "self_exit": 0.3,
        "replicas": 2,
        "share_delay": fixed(0.1),
        "node_failures": 3,
    },
    # This scenario models the evaluation of an AI agent: Sandboxes start in groups, from hundreds of large images.
    "evaluation": {
        "nodes": 50,
        "node_cpu": (16,),
        "noise": 0,
        "duration": 3000,
        "measure_after": 600,
        "rate": 2.4,
        "group_size": 8,
        "arrivals": "poisson",
        "lifetime": Distribution("exp", 300),
        "images": 400,
        "usage_ratio": _USES_ITS_REQUEST,
        "heartbeat_phase": "staggered",
        # Like a default installation of Sandberth, this scenario counts new Sandboxes before their node reports them
        # (optimistic accounting) and estimates their CPU usage (projected usage).
        "accounting": (AccountingMode.OPTIMISTIC,),
        "projected_usage": True,
    },
    # At noon the Sandboxes fill 25 nodes. Most live for minutes and a few for hours, so the day before is run too.
    "day": {
        "autoscaler": True,
        "target_load": 75,
        "nodes": 50,
        "node_cpu": (8,),
        "noise": 0,
        "duration": FIRST_MIDNIGHT_SECONDS + DAY_SECONDS,
        "measure_after": FIRST_MIDNIGHT_SECONDS,
        "rate": 1.44,
        "daily": True,
        "usage_ratio": _USES_ITS_REQUEST,
        "arrivals": "poisson",
        "lifetime": Distribution("lognormal", 180, 1.5),
        "max_lifetime": 8 * 3600,
        "heartbeat_phase": "staggered",
        "accounting": (AccountingMode.OPTIMISTIC,),
        "projected_usage": True,
    },
    # `memory.py` runs this scenario, in place of the engine.
    "memory": {
        "node_cpu": (16,),
        "duration": 3000,
        "group_size": 4,
        "accounting": (AccountingMode.OPTIMISTIC,),
        "projected_usage": True,
    },
    # `cpu.py` runs this one. Jobs arrive during `duration`, and a run goes on until they have finished.
    "cpu": {
        "nodes": 12,
        "duration": 2400,
        "accounting": (AccountingMode.OPTIMISTIC,),
        "projected_usage": True,
    },
}
SCENARIOS = {name: SimulationSettings(scenario=name, **differences) for name, differences in _DIFFERENCES.items()}
