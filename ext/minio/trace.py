"""Answers `mc admin trace` with the command to use instead.

The client discards the body of an error for this call, and reports only that it cannot parse it. It does print the
records of a trace, so the advice is the only record.
"""

from cluster.admin.api.feed import GetFeed
from ext.minio.calls import MinioCall, MinioOperation

_SYSTEM_CALL = 1  # the type of a record that `mc` prints as one line, with its path


async def _advise(call: MinioCall) -> object:
    return {
        "type": _SYSTEM_CALL,
        "time": call.received,
        "path": "storectl does not serve `mc admin trace`: use `storectl trace`",
    }


MINIO_TRACE = MinioOperation("GET trace", _advise, GetFeed)
