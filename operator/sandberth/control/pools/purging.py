"""Deletes all warm Pods after a restore of etcd.

A restore rewinds records but not containers. A Pod that was claimed after the backup is warm again, with all that its
Sandbox left in it, and nothing shows which Pods these are.
"""

import asyncio

from sandberth.control.api import Api
from sandberth.kube.api.listing import METADATA_LIST, pages, raw_key
from sandberth.kube.api.paths import pod_path
from sandberth.kube.names import WARM_LABEL


async def delete_all_warm_pods(api: Api) -> int:
    """Return how many there were. Raises the first error, once all have been tried. The cache is not used."""
    count = 0
    first_error: BaseException | None = None
    async for page in pages(api.client, pod_path(), {"labelSelector": WARM_LABEL}, METADATA_LIST):
        keys = [raw_key(raw) for raw in page.items or ()]
        deletes = (api.delete_pod(key.namespace, key.name, key.uid) for key in keys)
        for result in await asyncio.gather(*deletes, return_exceptions=True):
            if isinstance(result, BaseException):
                first_error = first_error or result
        count += len(keys)
    if first_error is not None:
        raise first_error
    return count
