"""Runs the extender's scorer without a cluster, with the installed flags unless a test changes them."""

import json
from random import Random

from sandberth.control.cache.cluster import State
from sandberth.control.cache.eventhandlers import EventHandlers
from sandberth.control.extender.protocol import decode_request
from sandberth.control.extender.scorer import Scorer
from sandberth.control.settings import ScoreSettings, Settings
from sandberth.control.telemetry.metrics import Metrics
from sandberth.flags import Flags
from tests.long.prove.sums import verify_sums
from tests.support.builders import NOW_S
from tests.support.virtualcluster import INSTALLED_FLAGS


def a_pod(uid="pod", version=10, annotations=None, status=None, **spec):
    metadata = {
        "uid": uid,
        "name": uid,
        "namespace": "team",
        "resourceVersion": str(version),
        "annotations": annotations,
    }
    spec = {"schedulerName": "sandberth", "containers": [{"name": "main"}], **spec}
    return {"metadata": metadata, "spec": spec, "status": status or {}}


def body(pod, nodes="ab"):
    return json.dumps({"Pod": pod, "Nodes": None, "NodeNames": list(nodes)}).encode()


class Extender:
    def __init__(self, fleet, *, ceilings=False, **flags):
        self.now_s = NOW_S
        flags = Flags(**INSTALLED_FLAGS | flags)
        self.state = State(
            Settings(), None, Metrics(), fleet=fleet, flags=flags, now_s=lambda: self.now_s, rng=Random(1)
        )
        EventHandlers(self.state).connect()
        self.scorer = Scorer(self.state, ScoreSettings(ceilings=ceilings))

    def ask(self, pod, nodes="ab"):
        """Return the scores that are not 0. In a string of `nodes`, each letter is a name."""
        request = decode_request(body(pod, nodes))
        _, response = self.scorer.recommend(request)
        scores = json.loads(response)
        assert [each["Host"] for each in scores] == list(nodes)
        return {each["Host"]: each["Score"] for each in scores if each["Score"]}

    def show(self, pod, *, deleted=False):
        facts = self.scorer.decode_pod(json.dumps(pod).encode())
        self.state.stores.pods.observe(facts, deleted=deleted)

    def counted(self):
        verify_sums(self.state.ledger)
        return {each.node_name: each.held_cpu for each in self.state.ledger.accounts() if each.held_cpu}
