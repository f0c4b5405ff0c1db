"""Tests that API errors become one-line messages that tell the user what to do."""

import pytest

from sandberth.cli.common.question import rejection_message
from sandberth.kube.api.errors import ApiError


def forbidden(user: str, verb: str, resource: str, group: str, where: str) -> ApiError:
    message = (
        f'{resource} is forbidden: User "{user}" cannot {verb} resource "{resource}" in API group "{group}" {where}'
    )
    return ApiError(403, "Forbidden", message)


@pytest.mark.parametrize(
    ("error", "text"),
    [
        (
            forbidden("eve", "list", "sandboxes", "sandberth.dev", 'in the namespace "team"'),
            (
                "eve may not list sandboxes.sandberth.dev in namespace team; an administrator grants it with "
                "`kubectl create rolebinding sandberth-view-eve --clusterrole=view --user=eve -n team`"
            ),
        ),
        (
            forbidden("eve", "list", "nodecapacities", "sandberth.dev", "at the cluster scope"),
            (
                "eve may not list nodecapacities.sandberth.dev in the whole cluster; an administrator grants it with "
                "`kubectl create clusterrolebinding sandberth-view-eve --clusterrole=view --user=eve`"
            ),
        ),
        (
            forbidden("system:serviceaccount:ci:bot", "list", "nodes", "", "at the cluster scope"),
            (
                "system:serviceaccount:ci:bot may not list nodes in the whole cluster; an administrator grants it with "
                "`kubectl create clusterrolebinding sandberth-inspector-ci-bot --clusterrole=sandberth-inspector "
                "--serviceaccount=ci:bot`"
            ),
        ),
        (
            forbidden("eve", "create", "sandboxes", "sandberth.dev", 'in the namespace "team"'),
            (
                "eve may not create sandboxes.sandberth.dev in namespace team; an administrator grants it with "
                "`kubectl create rolebinding sandberth-edit-eve --clusterrole=edit --user=eve -n team`"
            ),
        ),
        (
            forbidden("eve", "patch", "configmaps", "", 'in the namespace "sandberth-system"'),
            (
                "eve may not patch configmaps in namespace sandberth-system; an administrator grants it with "
                "`kubectl create rolebinding sandberth-flags-editor-eve --clusterrole=sandberth-flags-editor "
                "--user=eve -n sandberth-system`"
            ),
        ),
    ],
)
def test_rbac_error_includes_the_command_that_grants_the_permission(error: ApiError, text: str) -> None:
    assert rejection_message(error) == text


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
