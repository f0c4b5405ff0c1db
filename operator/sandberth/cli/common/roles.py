"""Suggests the role that grants a missing permission, and says what else it opens."""

import re
import shlex

from sandberth.kube import names

_INSPECTOR = "sandberth-inspector"
_FLAGS_EDITOR = "sandberth-flags-editor"
INSPECTOR_OPENS = "shows all teams' Pods and Sandboxes, with their variables"
INSPECTOR_ALLOWS_IT = f"the ClusterRole {_INSPECTOR} allows it, but {INSPECTOR_OPENS}"
# What each ClusterRole that a hint suggests opens. A RoleBinding limits that to its namespace.
_ROLE_OPENS = {
    "view": "shows most objects, including logs and ConfigMaps",
    "edit": "allows running Pods and reading Secrets",
    "cluster-admin": "allows everything",
    _INSPECTOR: "shows Pods and Sandboxes, with their variables",
    _FLAGS_EDITOR: "allows changing the flags and creating ConfigMaps",
}


def missing_right_message(user: str, verb: str, resource: str, group: str, namespace: str | None) -> str:
    what = f"{resource}.{group}" if group else resource
    if verb.startswith("impersonate-on:"):
        what = "users"  # Newer API servers name the verb and resource of the request, and not who was impersonated.
    if verb.startswith("impersonate"):  # Of the usual roles only cluster-admin allows this, too much to suggest.
        return f"{user} may not impersonate these {what}; correct the kubeconfig's `as` fields, or ask an administrator"
    role = _role(verb, resource, group, in_namespace=bool(namespace))
    command = _binding_command(user, role, namespace)
    if not namespace:
        opens = INSPECTOR_OPENS if role == _INSPECTOR else _ROLE_OPENS[role]
        return (
            f"{user} may not {verb} {what} in the whole cluster; ask an administrator to run this command. "
            f"They could also grant the role {role}, but it {opens}: `{command}`"
        )
    problem = f"{user} may not {verb} {what} in namespace {namespace}"
    grant = f"an administrator can grant the role {role}, which {_ROLE_OPENS[role]} there: `{command}`"
    # A command reads other resources only after these, or in Sandberth's own namespace.
    may_be_wrong_namespace = group == names.GROUP or resource == "pods"
    if not may_be_wrong_namespace:
        return f"{problem}; {grant}"
    return (
        f"{problem}; is that the right namespace? Choose another with -n NAME, or for all commands with "
        f"`kubectl config set-context --current --namespace=NAME`. If it is right, {grant}"
    )


def _binding_command(user: str, role: str, namespace: str | None) -> str:
    service_account = user.removeprefix("system:serviceaccount:") if user.startswith("system:serviceaccount:") else ""
    subject = f"--serviceaccount={service_account}" if service_account else f"--user={shlex.quote(user)}"
    # The suggested role binding is named after the user, so that each user gets their own.
    whose = re.sub(r"[^A-Za-z0-9.@_-]+", "-", service_account or user)
    name = f"sandberth-{role.removeprefix('sandberth-')}-{whose}"
    if namespace:
        return f"kubectl create rolebinding {name} --clusterrole={role} {subject} -n {namespace}"
    return f"kubectl create clusterrolebinding {name} --clusterrole={role} {subject}"


def _role(verb: str, resource: str, group: str, *, in_namespace: bool) -> str:
    """Return the ClusterRole to suggest for a missing permission: a built-in role if one has it, else Sandberth's."""
    if resource.startswith("pods/"):
        return "view" if resource == "pods/log" else "edit"
    if verb in {"get", "list", "watch"}:
        # In the whole cluster, `view` would open every team's logs, and still show no Nodes.
        return "view" if in_namespace and group == names.GROUP else _INSPECTOR
    if resource == "configmaps" and in_namespace:  # The only one that a command writes has the flags.
        return _FLAGS_EDITOR
    return "edit" if resource == names.SANDBOXES else "cluster-admin"
