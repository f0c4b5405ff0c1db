"""Tests that API errors become one-line messages that tell the user what to do."""

import pytest

from sandberth.cli.common.question import rejection_message
from sandberth.kube.api.errors import ApiError


def forbidden(user: str, verb: str, resource: str, group: str, where: str) -> ApiError:
    message = (
        f'{resource} is forbidden: User "{user}" cannot {verb} resource "{resource}" in API group "{group}" {where}'
    )
    return ApiError(403, "Forbidden", message)


IN_TEAM = 'in the namespace "team"'
IN_CLUSTER = "at the cluster scope"


@pytest.mark.parametrize(
    ("error", "opens", "command"),
    [
        (
            forbidden("eve", "list", "sandboxes", "sandberth.dev", IN_TEAM),
            "logs and ConfigMaps",
            "rolebinding sandberth-view-eve --clusterrole=view --user=eve -n team",
        ),
        (
            forbidden("eve", "list", "nodecapacities", "sandberth.dev", IN_CLUSTER),
            "all teams' Pods and Sandboxes, with their variables",
            "clusterrolebinding sandberth-inspector-eve --clusterrole=sandberth-inspector --user=eve",
        ),
        (
            forbidden("system:serviceaccount:ci:bot", "list", "nodes", "", IN_CLUSTER),
            "all teams' Pods and Sandboxes, with their variables",
            "clusterrolebinding sandberth-inspector-ci-bot --clusterrole=sandberth-inspector --serviceaccount=ci:bot",
        ),
        (
            forbidden("eve", "create", "sandboxes", "sandberth.dev", IN_TEAM),
            "running Pods and reading Secrets",
            "rolebinding sandberth-edit-eve --clusterrole=edit --user=eve -n team",
        ),
        (
            forbidden("eve", "get", "configmaps", "", 'in the namespace "system"'),
            "with their variables there",
            "rolebinding sandberth-inspector-eve --clusterrole=sandberth-inspector --user=eve -n system",
        ),
        (
            forbidden("eve", "patch", "configmaps", "", 'in the namespace "system"'),
            "changing the flags",
            "rolebinding sandberth-flags-editor-eve --clusterrole=sandberth-flags-editor --user=eve -n system",
        ),
    ],
)
def test_rbac_error_says_what_a_role_opens_and_how_to_grant_it(error: ApiError, opens: str, command: str) -> None:
    said = rejection_message(error)

    assert opens in said
    assert said.endswith(f"`kubectl create {command}`")


def test_forbidden_namespace_is_questioned_before_a_role_is_suggested() -> None:
    said = rejection_message(forbidden("eve", "create", "sandboxes", "sandberth.dev", IN_TEAM))

    assert said.startswith("eve may not create sandboxes.sandberth.dev in namespace team; is that the right namespace?")
    assert said.index("-n NAME") < said.index("role edit")


def test_forbidden_read_in_the_whole_cluster_first_suggests_asking_an_administrator() -> None:
    said = rejection_message(forbidden("eve", "list", "nodes", "", IN_CLUSTER))

    assert said.startswith("eve may not list nodes in the whole cluster; ask an administrator to run this command")


@pytest.mark.parametrize(
    ("verb", "resource", "group", "scope"),
    [
        ("impersonate", "users", "", IN_CLUSTER),
        ("impersonate:user-info", "users", "authentication.k8s.io", IN_CLUSTER),
        ("impersonate-on:user-info:list", "sandboxes", "sandberth.dev", IN_TEAM),
    ],
)
def test_refused_impersonation_points_to_the_kubeconfig_in_each_wording_of_the_server(verb, resource, group, scope):
    said = rejection_message(forbidden("eve", verb, resource, group, scope))

    assert said.startswith("eve may not impersonate these users")
    assert "correct the kubeconfig" in said


def test_cli_keeps_the_server_message_of_a_403_that_rbac_did_not_cause() -> None:
    assert rejection_message(ApiError(403, "Forbidden", "quota")) == "403 Forbidden: quota"


def test_cli_says_that_sandberth_is_not_installed_if_the_api_group_returns_404() -> None:
    text = rejection_message(ApiError.from_response(404, b"404 page not found\n"))

    assert "does not serve sandberth.dev/v1alpha1" in text
    assert "docs/install.md" in text


def test_cli_shows_the_api_servers_message_if_the_requested_sandbox_is_not_found() -> None:
    error = ApiError(404, "NotFound", 'sandboxes.sandberth.dev "box" not found', details={"name": "box"})

    assert rejection_message(error) == 'sandboxes.sandberth.dev "box" not found'


def test_cli_error_for_a_401_response_mentions_the_credentials() -> None:
    assert "credentials (401)" in rejection_message(ApiError(401, "Unauthorized", "Unauthorized"))


def test_forbidden_error_for_an_anonymous_user_suggests_login_instead_of_a_role_binding() -> None:
    error = forbidden("system:anonymous", "list", "nodes", "", "at the cluster scope")

    said = rejection_message(error)

    assert "log in" in said
    assert "kubectl create" not in said
