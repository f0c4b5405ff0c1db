"""Tests what the operator and its clients read from the messages of Kubernetes."""

import pytest

from sandberth.kube import phrases

AMOUNTS = "requested: pods=1,requests.cpu=500m, used: pods=2,requests.cpu=2, limited: pods=2,requests.cpu=2200m"
QUOTA_ERROR = f'pods "box" is forbidden: exceeded quota: team.small, {AMOUNTS}'
THROTTLED = "ErrImagePull: pull QPS exceeded"
BACK_OFF = 'ImagePullBackOff: Back-off pulling image "python:3"'
NOT_FOUND = 'ErrImagePull: failed to resolve reference "python:3": not found'


@pytest.mark.parametrize("message", [QUOTA_ERROR, f"other Sandboxes are ahead of it: {QUOTA_ERROR}"])
def test_quota_error_gives_its_name_and_amounts_also_if_a_condition_quotes_it(message):
    assert phrases.is_quota_error(message)
    assert phrases.quota_name(message) == "team.small"
    assert phrases.lacking_resources(message) == {"pods", "requests.cpu"}
    assert phrases.quota_amounts(message).hard == {"pods": "2", "requests.cpu": "2200m"}
    assert phrases.without_pod_name(message) == f"exceeded quota: team.small, {AMOUNTS}"


@pytest.mark.parametrize(
    "message",
    [
        'pods "box" is forbidden: failed quota: small: must specify limits.cpu for: sandbox',
        "insufficient quota to match these scopes: [{PriorityClass In [system-node-critical]}]",
    ],
)
def test_rejection_that_no_freed_quota_would_end_is_no_quota_error(message):
    assert not phrases.is_quota_error(message)
    assert phrases.quota_amounts(message) == ({}, {}, {})
    assert phrases.without_pod_name(message) == message


@pytest.mark.parametrize(
    ("message", "resources"),
    [
        ("0/3 nodes are available: 1 Insufficient memory, 2 Insufficient cpu.", {"cpu", "memory"}),
        ("0/3 nodes are available: 3 Insufficient example.com/gpu. preemption: not eligible", {"example.com/gpu"}),
        ("0/3 nodes are available: 1 Insufficient hugepages-2Mi, 2 Too many pods.", {"hugepages-2Mi", "pods"}),
        ("0/3 nodes are available: 3 node(s) had untolerated taint(s).", set()),
        ("0 of 3 nodes are eligible: 3 InsufficientCpu", set()),
    ],
)
def test_message_of_kube_scheduler_gives_each_resource_that_is_short(message, resources):
    assert phrases.insufficient_resources(message) == resources


@pytest.mark.parametrize(
    ("messages", "is_throttled"),
    [
        ([THROTTLED], True),
        ([THROTTLED, BACK_OFF, BACK_OFF], True),
        ([f"{BACK_OFF}: {THROTTLED}"], True),
        ([BACK_OFF], False),
        ([THROTTLED, BACK_OFF, NOT_FOUND], False),
        ([THROTTLED, NOT_FOUND, BACK_OFF], False),
    ],
)
def test_back_off_counts_as_throttled_only_if_the_last_pull_was(messages, is_throttled):
    pulls = phrases.PullThrottling()

    for message in messages:
        pulls.observe(message)

    assert pulls.is_throttled == is_throttled
