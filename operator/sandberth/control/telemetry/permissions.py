"""Logs the permissions that the API server says the operator lacks."""

import logging
import re
from collections.abc import Iterator
from contextlib import contextmanager
from http import HTTPStatus

from sandberth.kube.api.errors import ApiError

LOG = logging.getLogger(__name__)
# A quota or a policy refuses with 403 too, and may quote a tenant's spec. So only these words are repeated.
_LACK = re.compile(
    r'cannot \w{1,20} resource "[\w/]{1,100}"'
    r"|cannot set blockOwnerDeletion if an ownerReference refers to a resource you can't set finalizers on"
)


@contextmanager
def log_missing_permission() -> Iterator[None]:
    """Name the permission for which a request in the block fails, even if its caller shows that only in a status."""
    try:
        yield
    except ApiError as error:
        lack = _LACK.search(error.message)
        if error.status == HTTPStatus.FORBIDDEN and lack is not None:
            # Commands share this code, and would print a warning to a user who simply has few rights.
            LOG.info("A permission is missing: the operator %s. Run `sandberth doctor`.", lack[0])
        raise
