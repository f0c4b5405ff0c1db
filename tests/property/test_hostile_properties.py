"""Parsing any malformed object returns a value or raises the one error type that the caller handles."""

from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from pydantic import ValidationError

from sandberth.control.cache.accounting import report_of
from sandberth.control.cache.cachedsandbox import cached_sandbox
from sandberth.control.scheduling.requirements import requirements_of
from sandberth.kube.podbuilding.building import build_pod
from sandberth.kube.podbuilding.template import claims_of, ignored_preferences, sandbox_refusals, scheduler_features
from sandberth.kube.resources.nodecapacity import NodeCapacity, readable
from sandberth.kube.resources.nodes import convert_node, node_facts
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.kube.resources.podrequests import PodSpecError
from sandberth.kube.resources.reportlines import MAX_AMOUNT, parse_line
from sandberth.kube.resources.sandbox import Sandbox

odd_texts = st.sampled_from(
    (
        *("", "NaN", "-1", "1e60", "1e999", "٣", "½", "0x10", "true", "null", "9" * 70, "a.1 1 1", "a.1 -1 1"),
        *("0000-01-01T00:00:00Z", "0001-01-01T00:00:00+14:00", "9999-12-31T23:59:59-14:00", "2016-12-31T23:59:60Z"),
    )
)
odd_numbers = st.sampled_from([-1, 0, 1, 0.5, 2**31, 2**63, 2**64, -(2**63), 10**30, 1e300, True, False])
scalars = st.none() | odd_texts | odd_numbers | st.text(max_size=10) | st.floats(allow_nan=False, allow_infinity=False)
anything = st.recursive(
    scalars, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=8), inner, max_size=3)
)
METADATA = {"name": "one", "namespace": "team", "uid": "uid", "resourceVersion": "7", "generation": 1}


def some_of(**fields: st.SearchStrategy[Any]) -> st.SearchStrategy[dict[str, Any]]:
    """Return objects with any subset of these fields, each with a valid or an arbitrary value."""
    return st.fixed_dictionaries({}, optional={name: field | anything for name, field in fields.items()})


amounts = some_of(cpu=st.sampled_from(["1", "500m"]) | odd_texts, memory=st.sampled_from(["1Gi"]) | odd_texts)
reports = some_of(
    epoch=st.integers(0, 9),
    sequence=st.integers(0, 9),
    intervalSeconds=st.just(20),
    reportedAt=st.just("2026-01-01T00:00:00Z") | odd_texts,
    nodeUID=st.just("node-uid"),
    allocated=amounts,
    used=amounts,
    complete=st.booleans(),
    pods=st.integers(0, 9),
    sandboxes=st.lists(st.just("a.1 1 1") | odd_texts, max_size=3),
)
capacities = some_of(
    spec=some_of(overcommitPercent=st.integers(1, 9), maxSandboxes=st.integers(0, 9), unschedulable=st.booleans()),
    status=some_of(report=reports, view=anything, conditions=anything),
)


@given(capacities)
def test_parsing_a_malformed_nodecapacity_says_whether_its_spec_or_its_status_is_invalid(
    fields: dict[str, Any],
) -> None:
    body = {"metadata": METADATA, **fields}

    capacity, problem = readable(body)

    assert (capacity.uid, capacity.name) == ("uid", "one")
    if problem:
        with pytest.raises(ValidationError):
            NodeCapacity.from_object(body)
        assert problem.startswith(("spec", "status"))
    if capacity.status.report is not None:
        try:
            report = report_of("history", capacity.status.report)
        except ValueError as error:
            assert str(error).startswith("status.report.")
        else:
            assert 0 <= report.allocated.cpu_millicores <= MAX_AMOUNT


@given(st.text(max_size=40) | st.from_regex(r"[a-z.0-9]{1,9} -?[0-9]{1,30} [0-9.]{1,30}", fullmatch=True))
def test_node_report_parser_never_returns_a_sandbox_size_that_exceeds_64_bits(
    line: str,
) -> None:
    try:
        entry = parse_line(line)
    except ValueError as error:
        assert repr(line) in str(error)
    else:
        assert max(entry.cpu_millicores, entry.memory_bytes) <= MAX_AMOUNT
        assert entry.attempt_id


statuses = some_of(
    phase=st.sampled_from(["Pending", "Running"]),
    nodeName=st.just("node"),
    startedAt=odd_texts,
    restarts=st.integers(0, 3),
    conditions=st.lists(anything, max_size=2),
    placement=some_of(attempt=st.integers(0, 3), score=st.floats(0, 1), decidedAt=odd_texts),
)


@given(some_of(spec=anything, status=statuses))
def test_any_stored_sandbox_parses_or_raises_validation_error(fields: dict[str, Any]) -> None:
    seen = cached_sandbox({"metadata": METADATA, **fields})

    with suppress(ValidationError):
        assert seen.parse().uid == "uid"
        assert not seen.problem


containers = st.lists(
    some_of(
        name=st.just("main"),
        image=st.just("busybox"),
        resources=some_of(requests=amounts, limits=amounts),
        securityContext=some_of(capabilities=some_of(add=anything, drop=anything), privileged=st.booleans()),
        ports=st.lists(some_of(containerPort=st.just(80), hostPort=st.just(80)), max_size=2),
    )
    | anything,
    min_size=1,
    max_size=3,
)
terms = some_of(
    matchExpressions=st.lists(some_of(key=st.just("a"), operator=st.just("In"), values=anything), max_size=2)
)
templates = st.builds(
    lambda given, found: {**given, "containers": found},
    some_of(
        initContainers=containers,
        nodeSelector=st.dictionaries(st.text(max_size=3), scalars, max_size=2),
        affinity=some_of(
            nodeAffinity=some_of(
                requiredDuringSchedulingIgnoredDuringExecution=some_of(nodeSelectorTerms=st.lists(terms, max_size=2)),
                preferredDuringSchedulingIgnoredDuringExecution=anything,
            ),
            podAffinity=some_of(requiredDuringSchedulingIgnoredDuringExecution=anything),
        ),
        tolerations=st.lists(some_of(key=st.just("a"), operator=st.just("Exists")), max_size=2),
        topologySpreadConstraints=st.lists(some_of(whenUnsatisfiable=st.just("DoNotSchedule")), max_size=2),
        volumes=st.lists(some_of(hostPath=anything, persistentVolumeClaim=anything, ephemeral=anything), max_size=2),
        resources=some_of(requests=amounts, limits=amounts),
        overhead=amounts,
        os=anything,
        securityContext=anything,
        schedulerName=anything,
        restartPolicy=anything,
    ),
    containers,
)


@pytest.mark.slow
@given(templates, some_of(nodeSelector=st.just({"a": "b"})))
def test_any_pod_template_builds_a_pod_or_is_rejected_with_a_message(
    template: dict[str, Any], placement: dict[str, Any]
) -> None:
    body = {"metadata": METADATA, "spec": {"podTemplate": {"spec": template}, "placement": placement}}
    try:
        sandbox = Sandbox.from_object(body)
    except ValidationError:
        return

    sandbox_refusals(sandbox)
    claims_of(sandbox.spec)
    ignored_preferences(sandbox.spec)
    scheduler_features(sandbox.spec)
    try:
        requirements = requirements_of(sandbox.spec)
    except PodSpecError as error:
        assert str(error)
        return
    pod = build_pod(sandbox, 1, requirements, node_name="node", node_uid="node-uid", overcommit_percent=400)
    assert (
        min(
            requirements.requests.cpu_millicores,
            requirements.requests.memory_bytes,
            requirements.nominal.cpu_millicores,
        )
        >= 0
    )
    assert pod["metadata"]["name"] == "one"


marks = st.sampled_from(["attempt", "nominal-cpu", "nominal-memory", "node-name", "node-uid", "generation"])
OWNER = {"apiVersion": "sandberth.dev/v1alpha1", "kind": "Sandbox", "name": "one", "uid": "owner", "controller": True}


@given(st.dictionaries(marks, odd_texts | st.text(max_size=70), max_size=6), st.booleans())
def test_accounted_size_of_a_pod_stays_within_bounds_whatever_its_labels_and_annotations_say(
    texts: dict[str, str], owned: bool
) -> None:
    ours = {f"sandberth.dev/{key}": text for key, text in texts.items()}
    metadata = {**METADATA, "labels": ours, "annotations": ours, "ownerReferences": [OWNER] if owned else []}
    amounts_asked = {"cpu": "500m", "memory": "1Gi"}
    spec = {"nodeName": "node", "containers": [{"name": "main", "resources": {"requests": amounts_asked}}]}

    pod = convert_pod({"metadata": metadata, "spec": spec})

    assert 0 <= pod.nominal.cpu_millicores < 100_000_000
    assert 0 <= pod.nominal.memory_bytes < 2**50
    assert pod.attempt_id is None or (owned and pod.attempt_id.startswith("owner."))
    assert owned or pod.nominal == pod.requests.size


@given(
    st.dictionaries(st.sampled_from(["cpu", "memory", "pods", "ephemeral-storage", "a.b/c"]), odd_texts | odd_numbers)
)
def test_parsed_node_allocatable_is_never_negative(allocatable: dict[str, Any]) -> None:
    try:
        facts = node_facts(convert_node({"metadata": METADATA, "status": {"allocatable": allocatable}}))
    except ValueError:  # msgspec rejects values that no Node can have, such as a boolean.
        return

    found = facts.allocatable
    assert min(found.cpu_millicores, found.memory_bytes, found.pods, found.ephemeral_storage_bytes) >= 0
