"""Records every version of watched objects, so that tests can check short-lived states."""

from collections.abc import Callable
from contextlib import ExitStack
from types import TracebackType
from typing import Any, Self

from tests.kind.driver import ClusterDriver, Object, path_of
from tests.support.watching import watched


class Recording:
    """Records all versions of one kind's objects in a namespace, in order, during a `with` block."""

    def __init__(self, cluster: ClusterDriver, kind: str, namespace: str) -> None:
        self._cluster = cluster
        self._namespace = namespace
        self._path = path_of(kind, namespace)
        self._versions: list[Object] = []
        self._watch = ExitStack()

    def __enter__(self) -> Self:
        with self._cluster.api() as api:
            listed = api.get(self._path)
        self._versions += listed["items"]
        kind = self._cluster.kind
        bound = ["--kubeconfig", str(kind.kubeconfig), "--context", self._cluster.context]
        get = [str(kind.kubectl), *bound, "get", "--raw"]
        # The watch starts at the resourceVersion of the initial list, so no event is lost if kubectl starts slowly.
        self._watch.enter_context(watched(get, self._path, listed["metadata"]["resourceVersion"], self._record))
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._watch.close()

    @property
    def versions(self) -> list[Object]:
        """The object versions recorded so far. The last version of a deleted object has the field `deleted`."""
        return list(self._versions)

    def wait(self, predicate: Callable[[Object], bool], what: str, seconds: float = 60) -> Object:
        """Wait for a recorded object version that satisfies `predicate`, and return it."""
        return (
            self._cluster.wait(lambda: next(filter(predicate, self.versions), None), what, seconds, self._namespace)
            or {}
        )

    def _record(self, event: dict[str, Any]) -> None:
        version = event["object"]
        self._versions.append(version | {"deleted": True} if event["type"] == "DELETED" else version)
