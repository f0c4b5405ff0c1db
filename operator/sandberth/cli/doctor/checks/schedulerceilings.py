"""Says whether the optional scheduler's Pods wait at the ceilings, and whether its two programs agree about that."""

from collections.abc import Iterator
from pathlib import PurePosixPath
from urllib.parse import urlsplit

import yaml

from sandberth.cli.common.conditions import condition_of
from sandberth.cli.doctor.checks.advice import install_advice
from sandberth.cli.doctor.checks.finding import Finding, ok, some, warning
from sandberth.cli.doctor.checks.installation import Installation, Object, Unread
from sandberth.control.extender.reasons import CEILINGS_ARE_OFF, rejections_in
from sandberth.control.settings import ScoreSettings
from sandberth.core.wording import counted
from sandberth.kube import names
from sandberth.kube.api.operatorpod import option_value

_CHECK = "scheduler"
_TRUE = frozenset({"1", "true", "t", "yes", "y", "on"})
_LOOPBACK = frozenset({"127.0.0.1", "localhost", "::1"})
_FIX = "add the component scheduler-ceilings to your overlay, and remove your own changes to --ceilings and --config"


def check_scheduler_ceilings(installation: Installation) -> Iterator[Finding]:
    pods = () if isinstance(installation.unscheduled_pods, Unread) else installation.unscheduled_pods
    messages = {_name_of(pod): condition_of(pod, "PodScheduled").get("message") or "" for pod in pods}
    waiting = sum(1 for message in messages.values() if rejections_in(message))
    refused = [name for name, message in messages.items() if CEILINGS_ARE_OFF in message]

    deployment = installation.scheduler
    if isinstance(deployment, Unread):
        # Beside a user's own kube-scheduler, only the Pods show what is going on.
        is_on = True if waiting else installation.local_scheduler_ceilings
        calls_filter = is_on
    else:
        is_on = _extender_has_option(deployment)
        calls_filter = _calls_filter(deployment, installation)

    fix = install_advice(installation, "scheduler.ceilings=true", without_helm=_FIX)
    if calls_filter and not is_on:
        yield warning(_CHECK, "kube-scheduler calls the filter, but the extender lacks --ceilings: no Pod starts", fix)
    elif is_on and not calls_filter:
        yield warning(_CHECK, "the extender has --ceilings, but kube-scheduler does not call it: no Pod waits", fix)
    elif refused:
        problem = (
            f"kube-scheduler calls the filter, but the extender lacks --ceilings, so Pods stay Pending: {some(refused)}"
        )
        yield warning(_CHECK, problem, "run sandberth scores with --ceilings, or remove filterVerb from kube-scheduler")
    elif is_on:
        yield ok(_CHECK, f"ceilings are on for its Pods, and hold back {counted(waiting, 'Pod')}")
    elif is_on is not None:
        yield ok(_CHECK, "ceilings are off for its Pods")


def _name_of(pod: Object) -> str:
    return f"{pod['metadata']['namespace']}/{pod['metadata']['name']}"


def _container(deployment: Object, name: str) -> Object:
    containers: list[Object] = deployment["spec"]["template"]["spec"]["containers"]
    return next((each for each in containers if each["name"] == name), {})


def _words(container: Object) -> list[str]:
    return [*(container.get("command") or ()), *(container.get("args") or ())]


def _extender_has_option(deployment: Object) -> bool:
    container = _container(deployment, "scores")
    variables = {each["name"]: each.get("value", "") for each in container.get("env") or ()}
    return "--ceilings" in _words(container) or variables.get("SANDBERTH_CEILINGS", "").strip().lower() in _TRUE


def _calls_filter(deployment: Object, installation: Installation) -> bool:
    """Look into the configuration that kube-scheduler is given, or go by its name if it cannot be read."""
    key = PurePosixPath(option_value(_words(_container(deployment, "kube-scheduler")), "--config")).name
    configmaps = () if isinstance(installation.configmaps, Unread) else installation.configmaps
    for configmap in configmaps:
        text = (configmap.get("data") or {}).get(key)
        if configmap["metadata"]["name"] == names.SCHEDULER_SERVICE_ACCOUNT and text is not None:
            return _has_our_filter(text)
    return key == names.SCHEDULER_CONFIG_WITH_CEILINGS


def _has_our_filter(configuration: str) -> bool:
    """Look only at Sandberth's own entry, because a user may have added another extender, such as one for GPUs.

    The entry is recognised by the default port, so an extender on another port gets a false warning.
    """
    try:
        extenders = yaml.safe_load(configuration)["extenders"]
        urls = [urlsplit(each["urlPrefix"]) for each in extenders if each.get("filterVerb")]
        return any(url.port == ScoreSettings().port and url.hostname in _LOOPBACK for url in urls)
    except yaml.YAMLError, KeyError, TypeError, AttributeError, ValueError:
        return False  # It has no extenders, or kube-scheduler cannot start with it.
