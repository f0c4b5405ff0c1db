"""Lists a collection page by page, and leaves the decoding of each object to the caller."""

from collections.abc import AsyncIterator
from typing import Any

import msgspec

from sandberth.kube.api.client import Client, Params, decoded
from sandberth.kube.api.errors import Unreachable
from sandberth.kube.api.paths import JSON
from sandberth.kube.api.store import Key

# A page is held in memory, and one Sandbox with a prompt in a variable can have hundreds of kB.
PAGE_SIZE = 100
# With this Accept header, a list holds only the metadata of each object.
METADATA_LIST = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1"


class _ListMetadata(msgspec.Struct, rename="camel"):
    resource_version: str = ""
    continue_token: str = msgspec.field(default="", name="continue")


class Page(msgspec.Struct):
    metadata: _ListMetadata
    items: list[msgspec.Raw] | None = None


class _Metadata(msgspec.Struct, rename="camel", gc=False):
    uid: str
    name: str
    resource_version: int
    namespace: str = ""


class _Header(msgspec.Struct, gc=False):
    metadata: _Metadata


decode_page = msgspec.json.Decoder(Page).decode
_decode_header = msgspec.json.Decoder(_Header, strict=False).decode


def raw_key(content: msgspec.Raw) -> Key:
    """Return the key of an object without decoding the rest of it. Raises msgspec.MsgspecError."""
    metadata = _decode_header(content).metadata
    return Key(metadata.uid, metadata.namespace, metadata.name, metadata.resource_version)


async def pages(client: Client, path: str, params: Params | None = None, accept: str = JSON) -> AsyncIterator[Page]:
    """Yield the pages of one consistent list. Raises ApiError or Unreachable."""
    query: dict[str, str | int] = {**(params or {}), "limit": PAGE_SIZE}
    while True:
        try:
            page = decode_page(await client.list(path, query, accept=accept))
        except msgspec.MsgspecError as error:
            raise Unreachable("GET", path, ValueError("the response is not a list")) from error
        yield page
        if not page.metadata.continue_token:
            return
        query["continue"] = page.metadata.continue_token


async def list_all(client: Client, path: str, params: Params | None = None) -> list[bytes]:
    """Return the objects of a collection as JSON. Raises ApiError or Unreachable."""
    return [bytes(raw) async for page in pages(client, path, params) for raw in page.items or ()]


async def list_objects(client: Client, path: str, params: Params | None = None) -> list[dict[str, Any]]:
    """Return the objects of a collection, decoded. Raises ApiError or Unreachable."""
    return [decoded(item) for item in await list_all(client, path, params)]
