"""Tests loading cluster access from kubeconfig files, the environment and a Pod's service account."""

import asyncio
import base64
import ssl
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import yaml

from sandberth.cli.common.question import NoAnswer, ask
from sandberth.kube.api import kubeconfig
from sandberth.kube.api.client import Client
from sandberth.kube.api.errors import Unreachable
from sandberth.kube.api.kubeconfig import (
    KubeconfigError,
    StaticToken,
    TokenFile,
    cluster_access,
    in_cluster,
)
from tests.support.certificates import self_signed
from tests.support.scripted_server import scripted_server, status


def a_kubeconfig(
    folder: Path, *, cluster: dict[str, Any] | None = None, user: dict[str, Any] | None = None, **changes: Any
) -> Path:
    document = {
        "apiVersion": "v1",
        "kind": "Config",
        "current-context": "here",
        "contexts": [
            {"name": "other", "context": {"cluster": "none", "user": "none"}},
            {"name": "here", "context": {"cluster": "c", "user": "u", "namespace": "team"}},
        ],
        "clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:8001/", **(cluster or {})}}],
        "users": [{"name": "u", "user": user or {}}],
        **changes,
    }
    file = folder / "config"
    file.write_text(yaml.safe_dump(document))
    return file


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Path]:
    """Return a certificate that is valid only for the host api.test, and its key."""
    return self_signed(tmp_path_factory.mktemp("pki"), "api.test")


def encoded(file: Path) -> str:
    return base64.b64encode(file.read_bytes()).decode()


def test_kubeconfig_uses_the_current_context_by_default(tmp_path: Path) -> None:
    access = cluster_access(a_kubeconfig(tmp_path, user={"token": "secret"}))

    assert (access.server, access.namespace) == ("https://127.0.0.1:8001", "team")
    assert access.tokens.token() == "secret"
    assert access.tls.verify_mode == ssl.CERT_REQUIRED


def test_context_argument_overrides_the_current_context(tmp_path: Path) -> None:
    with pytest.raises(KubeconfigError, match="no cluster 'none'"):
        cluster_access(a_kubeconfig(tmp_path), context="other")


def test_repr_of_cluster_access_hides_the_token(tmp_path: Path) -> None:
    access = cluster_access(a_kubeconfig(tmp_path, user={"token": "hunter2"}))

    assert "hunter2" not in repr(access)


def test_relative_token_file_is_resolved_against_the_kubeconfig_folder(tmp_path: Path) -> None:
    (tmp_path / "token").write_text("secret\n")

    access = cluster_access(a_kubeconfig(tmp_path, user={"tokenFile": "token"}))

    assert access.tokens.token() == "secret"


def test_bearer_token_file_is_cached_for_ten_seconds_and_then_read_again(tmp_path: Path) -> None:
    now = 0.0
    file = tmp_path / "token"
    file.write_text("first")
    tokens = TokenFile(file, clock=lambda: now)
    seen = [tokens.token()]

    file.write_text("second")
    now = 9.0
    seen.append(tokens.token())
    now = 11.0
    seen.append(tokens.token())
    file.unlink()
    now = 30.0
    seen.append(tokens.token())

    assert seen == ["first", "first", "second", "second"]


def test_missing_token_file_error_names_the_path(tmp_path: Path) -> None:
    with pytest.raises(KubeconfigError, match="nowhere"):
        TokenFile(tmp_path / "nowhere").token()


@pytest.mark.parametrize(("field", "value"), [("auth-provider", {"name": "gcp"}), ("username", "admin")])
def test_unsupported_login_methods_are_rejected_with_a_suggested_fix(tmp_path: Path, field: str, value: Any) -> None:
    file = a_kubeconfig(tmp_path, user={field: value})

    with pytest.raises(KubeconfigError, match=rf"user 'u' logs in with '{field}'.*kubectl create token"):
        cluster_access(file)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"current-context": ""}, "no current-context"),
        ({"current-context": "gone"}, "no context 'gone'"),
        ({"users": []}, "no user 'u'"),
        ({"clusters": [{"name": "c", "cluster": {}}]}, "no server URL"),
        ({"clusters": [{"name": "c", "cluster": {"server": "https://me:secret@api"}}]}, "holds a login"),
    ],
)
def test_incomplete_kubeconfig_is_rejected_with_the_cause(
    tmp_path: Path, changes: dict[str, Any], message: str
) -> None:
    with pytest.raises(KubeconfigError, match=message):
        cluster_access(a_kubeconfig(tmp_path, **changes))


@pytest.mark.parametrize(("content", "message"), [("a: [", "not YAML"), ("- a", "not a kubeconfig")])
def test_file_that_is_not_a_kubeconfig_is_rejected(tmp_path: Path, content: str, message: str) -> None:
    file = tmp_path / "config"
    file.write_text(content)

    with pytest.raises(KubeconfigError, match=message):
        cluster_access(file)


@pytest.mark.parametrize("data", ["certificate-authority-data", "certificate-authority"])
def test_unusable_certificate_authority_is_rejected(tmp_path: Path, data: str) -> None:
    file = a_kubeconfig(tmp_path, cluster={"server": "https://127.0.0.1:1", data: "bm9uZQ=="})

    with pytest.raises(KubeconfigError, match="certificate"):
        cluster_access(file)


def test_explicit_kubeconfig_path_overrides_the_environment_variable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBECONFIG", "/nowhere")

    assert cluster_access(a_kubeconfig(tmp_path)).namespace == "team"


def test_files_in_the_kubeconfig_variable_are_merged_and_the_first_entry_wins(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = tmp_path / "first"
    second = tmp_path / "second"
    empty = tmp_path / "empty"
    for folder in (first, second):
        folder.mkdir()
    empty.touch()
    (second / "token").write_text("secret")
    there = {"name": "there", "context": {"cluster": "c", "user": "only-there", "namespace": "far"}}
    user = {"name": "only-there", "user": {"tokenFile": "token"}}
    elsewhere = {"name": "c", "cluster": {"server": "http://not.this.one"}}
    a_kubeconfig(first)
    changes: dict[str, Any] = {"current-context": "there"}
    a_kubeconfig(second, contexts=[there], users=[user], clusters=[elsewhere], **changes)
    monkeypatch.setenv("KUBECONFIG", f"{empty}:{first / 'config'}:{second / 'config'}")

    access = cluster_access(context="there")

    assert (access.server, access.namespace) == ("https://127.0.0.1:8001", "far"), "the first that names it decides"
    assert access.tokens.token() == "secret", "a file is named from where its name stands"
    assert cluster_access().namespace == "team"
    with pytest.raises(KubeconfigError, match=r"first/config, .*second/config: there is no context 'nowhere'"):
        cluster_access(context="nowhere")


def test_missing_files_in_the_kubeconfig_variable_are_skipped(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = a_kubeconfig(tmp_path)
    monkeypatch.setenv("KUBECONFIG", f"/nowhere:{file}:/elsewhere")

    assert cluster_access().namespace == "team"


def test_an_inaccessible_file_in_the_kubeconfig_variable_is_an_error_instead_of_being_skipped(tmp_path, monkeypatch):
    inaccessible = tmp_path / "loop"  # Unlike a file's mode, a loop of links also stops root.
    inaccessible.symlink_to(inaccessible)
    monkeypatch.setenv("KUBECONFIG", f"{inaccessible}:{a_kubeconfig(tmp_path)}")

    with pytest.raises(KubeconfigError, match=r"loop.*cannot be read"):
        cluster_access()


@pytest.mark.parametrize(
    ("host", "proxy"),
    [
        ("api.example.com", "http://proxy:3128"),
        ("192.0.2.1", "http://proxy:3128"),
        ("127.0.0.1", None),
        ("[::1]", None),
        ("localhost", None),
        ("10.2.3.4", None),
        ("api.corp", None),
    ],
)
def test_https_proxy_variable_applies_except_to_loopback_and_no_proxy_hosts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, host: str, proxy: str | None
) -> None:
    monkeypatch.setenv("HTTPS_PROXY", "proxy:3128")
    monkeypatch.setenv("NO_PROXY", "10.0.0.0/8,.corp")

    assert cluster_access(a_kubeconfig(tmp_path, cluster={"server": f"https://{host}:6443"})).proxy == proxy


def test_kubeconfig_in_the_home_folder_is_used_if_the_kubeconfig_variable_is_unset(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = tmp_path / ".kube"
    folder.mkdir()
    a_kubeconfig(folder)
    monkeypatch.delenv("KUBECONFIG", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))

    assert cluster_access().namespace == "team"


def test_error_for_a_missing_kubeconfig_names_the_default_path_and_the_command_line_option(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("KUBECONFIG", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setattr(kubeconfig, "SERVICE_ACCOUNT", tmp_path / "none")

    with pytest.raises(KubeconfigError, match=r"\.kube/config: no such kubeconfig.*--kubeconfig"):
        cluster_access()


def test_in_cluster_access_uses_the_service_account(tmp_path: Path, pair: tuple[Path, Path]) -> None:
    (tmp_path / "token").write_text("secret")
    (tmp_path / "namespace").write_text("sandberth-system")
    (tmp_path / "ca.crt").write_bytes(pair[0].read_bytes())

    access = in_cluster(tmp_path, {"KUBERNETES_SERVICE_HOST": "fd00::1", "KUBERNETES_SERVICE_PORT": "6443"})

    assert (access.server, access.namespace) == ("https://[fd00::1]:6443", "sandberth-system")
    assert access.tokens.token() == "secret"
    assert access.tls is not None


def test_in_cluster_config_outside_a_pod_fails_naming_the_missing_variable(tmp_path: Path) -> None:
    with pytest.raises(KubeconfigError, match="KUBERNETES_SERVICE_HOST"):
        in_cluster(tmp_path, {})


def test_kubeconfig_context_without_a_user_gives_no_bearer_token(tmp_path: Path) -> None:
    contexts = [{"name": "here", "context": {"cluster": "c"}}]

    assert cluster_access(a_kubeconfig(tmp_path, contexts=contexts)).tokens == StaticToken(None)


@pytest.mark.parametrize(("inline", "name"), [(True, "api.test"), (False, "api.test"), (False, "api.test.")])
async def test_mutual_tls_works_with_inline_and_file_certificates(
    tmp_path: Path, pair: tuple[Path, Path], inline: bool, name: str
) -> None:
    certificate, key = pair
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(certificate))
    context.load_cert_chain(certificate, key)
    context.verify_mode = ssl.CERT_REQUIRED

    def given(field: str, file: Path) -> dict[str, str]:
        return {f"{field}-data": encoded(file)} if inline else {field: str(file)}

    async with scripted_server(context) as server:
        server.answer({"kind": "Pod"})
        authority = given("certificate-authority", certificate)
        user = given("client-certificate", certificate) | given("client-key", key)
        cluster = {"server": server.url, "tls-server-name": name, **authority}
        async with Client(cluster_access(a_kubeconfig(tmp_path, cluster=cluster, user=user))) as client:
            found = await client.get("/api/v1/pods")

    assert found == {"kind": "Pod"}


async def test_certificate_for_another_host_is_rejected_unless_verification_is_disabled(
    tmp_path: Path, pair: tuple[Path, Path]
) -> None:
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(*pair)

    async with scripted_server(context) as server:
        server.answer({"kind": "Pod"})
        trusting = {"server": server.url, "insecure-skip-tls-verify": True}
        checking = {"server": server.url, "certificate-authority": str(pair[0])}
        async with Client(cluster_access(a_kubeconfig(tmp_path, cluster=checking))) as client:
            with pytest.raises(Unreachable, match=r"127\.0\.0\.1"):
                await client.get("/api/v1/pods")
        async with Client(cluster_access(a_kubeconfig(tmp_path, cluster=trusting))) as client:
            found = await client.get("/api/v1/pods")

    assert found == {"kind": "Pod"}


def test_concurrent_kubeconfig_loads_leave_no_temporary_key_files(tmp_path, pair, monkeypatch):
    (tmp_path / "memory").mkdir()
    monkeypatch.setattr("sandberth.kube.api.tls._IN_MEMORY", str(tmp_path / "memory"))
    user = {"client-certificate-data": encoded(pair[0]), "client-key-data": encoded(pair[1]), "token": None}
    cluster = {"server": "https://127.0.0.1:1", "certificate-authority-data": "", "certificate-authority": str(pair[0])}
    file = a_kubeconfig(tmp_path, cluster=cluster, user=user)

    with ThreadPoolExecutor(8) as threads:
        accesses = list(threads.map(cluster_access, [file] * 40))

    assert {access.tls.cert_store_stats()["x509"] for access in accesses} == {1}
    assert list((tmp_path / "memory").iterdir()) == []


def test_socks_proxy_is_rejected_with_an_error_that_hides_its_password(tmp_path):
    with pytest.raises(KubeconfigError, match="proxy-url of cluster 'c': a socks5 proxy") as raised:
        cluster_access(a_kubeconfig(tmp_path, cluster={"proxy-url": "socks5://me:hunter2@127.0.0.1:1080"}))

    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_kubeconfig_and_token_file_with_windows_encodings_are_read(tmp_path, encoding):
    file = a_kubeconfig(tmp_path, user={"tokenFile": "token"})
    file.write_text(file.read_text(), encoding, newline="\r\n")
    (tmp_path / "token").write_text("secret\r\n", encoding)

    assert cluster_access(file).tokens.token() == "secret"


def test_loading_a_kubeconfig_fails_instead_of_connecting_anonymously_if_its_token_could_not_be_loaded(
    tmp_path, monkeypatch
):
    monkeypatch.setattr("kubernetes.config.load_kube_config_from_dict", lambda *_, **__: None)

    with pytest.raises(KubeconfigError, match=r"the package kubernetes \S+ returned no token"):
        cluster_access(a_kubeconfig(tmp_path, user={"token": "secret"}))


@pytest.mark.parametrize(
    ("no_proxy", "host", "is_direct"),
    [
        ("*", "api.corp", True),
        ("corp", "api.corp", True),
        ("corp", "mycorp", False),
        (".corp", "corp", False),
        ("a, *.CORP", "api.corp", True),
        ("api.corp:6443", "api.corp", True),
        ("api.corp:443", "api.corp", False),
        ("192.0.2.1:6443", "192.0.2.1", True),
        ("2.1", "192.0.2.1", False),
        ("[fd00::1]:6443", "[fd00::1]", True),
        ("fd00::/8", "[fd00::1]", True),
    ],
)
def test_no_proxy_variable_is_matched_like_in_go_clients(tmp_path, monkeypatch, no_proxy, host, is_direct):
    for name, value in {"HTTPS_PROXY": "upper", "https_proxy": "lower", "NO_PROXY": no_proxy, "no_proxy": "*"}.items():
        monkeypatch.setenv(name, value)

    access = cluster_access(a_kubeconfig(tmp_path, cluster={"server": f"https://{host}:6443"}))

    assert access.proxy == (None if is_direct else "http://upper")


@pytest.fixture
def inside_a_pod(tmp_path, pair, monkeypatch):
    (tmp_path / "token").write_text("secret")
    (tmp_path / "namespace").write_text("of-the-pod")
    (tmp_path / "ca.crt").write_bytes(pair[0].read_bytes())
    monkeypatch.setattr(kubeconfig, "SERVICE_ACCOUNT", tmp_path)
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "127.0.0.1")
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    monkeypatch.delenv("POD_NAMESPACE", raising=False)


def test_explicit_kubeconfig_context_never_falls_back_to_the_service_account(inside_a_pod):
    with pytest.raises(KubeconfigError, match="no such kubeconfig, so there is no context 'production'"):
        cluster_access(context="production")


def test_an_empty_kubeconfig_falls_back_to_the_service_account(inside_a_pod, tmp_path):
    (tmp_path / "config").touch()

    assert cluster_access().tokens.token() == "secret"


def test_kubeconfig_context_without_a_namespace_uses_the_namespace_of_the_pod_it_is_loaded_in(
    inside_a_pod, tmp_path, monkeypatch
):
    a_kubeconfig(tmp_path, contexts=[{"name": "here", "context": {"cluster": "c"}}])
    assert cluster_access().namespace == "of-the-pod"

    monkeypatch.setenv("POD_NAMESPACE", "chosen")
    assert cluster_access().namespace == "chosen"


def test_folder_in_the_kubeconfig_variable_is_an_error(tmp_path, monkeypatch):
    monkeypatch.setenv("KUBECONFIG", f"{tmp_path}:{a_kubeconfig(tmp_path)}")

    with pytest.raises(KubeconfigError, match="cannot be read: Is a directory"):
        cluster_access()


def test_a_kubeconfig_can_come_from_a_pipe(tmp_path, monkeypatch):
    monkeypatch.setenv("KUBECONFIG", "/dev/stdin")
    code = "from sandberth.kube.api.kubeconfig import cluster_access; print(cluster_access().namespace)"

    assert subprocess.check_output([sys.executable, "-c", code], input=a_kubeconfig(tmp_path).read_bytes()) == b"team\n"


async def test_cli_error_explains_that_credentials_are_not_sent_without_tls(tmp_path):
    async with scripted_server() as server:
        server.answer(status(401, "Unauthorized"), status=401)
        file = a_kubeconfig(tmp_path, cluster={"server": server.url}, user={"token": "secret"})

        with pytest.raises(NoAnswer, match="never sent without TLS"):
            await asyncio.to_thread(ask, file, None, lambda client: client.get("/api"))


@pytest.mark.parametrize(("server", "token"), [("https://127.0.0.1:8001/", "new"), ("https://other.test", "old")])
def test_token_in_the_kubeconfig_is_read_again_after_a_rejection_unless_the_server_has_changed(tmp_path, server, token):
    access = cluster_access(a_kubeconfig(tmp_path, user={"token": "old"}))
    rejected = access.login()

    a_kubeconfig(tmp_path, cluster={"server": server}, user={"token": "new"})

    assert access.renewed(rejected).headers == (("Authorization", f"Bearer {token}"),)


@pytest.mark.parametrize(("host", "advice"), [("", "--kubeconfig"), ("api.invalid", "automountServiceAccountToken")])
def test_error_without_kubeconfig_and_token_gives_advice_for_where_it_runs(tmp_path, monkeypatch, host, advice):
    monkeypatch.setattr("sandberth.kube.api.kubeconfig.SERVICE_ACCOUNT", tmp_path)
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "missing"))
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", host)

    with pytest.raises(KubeconfigError, match=f"no service account token; .*{advice}"):
        cluster_access()
