"""Calls admin operations without a socket."""

import json

from cli.serve.operations import node_operations
from cluster.admin.service import AdminService
from ext.admin_api.admin_socket import AdminHandler
from s3.protocol.messages import Headers, RequestHead
from tests.support.s3.client import Raw

OPERATIONS = node_operations()


async def call_admin(node, method, target, body=b"", *, operations=OPERATIONS, emit=print):
    """Sends a request to the handler of the admin socket. Returns the status and the decoded body."""
    path, _, query = target.partition("?")
    head = RequestHead(
        method=method, path=path.encode(), query=query.encode(), headers=Headers([]), remote="uid=7"
    )
    handler = AdminHandler(operations, AdminService(node, operations, emit).execute)
    answer = await handler.handle(head, Raw(body))
    return answer.status, json.loads(answer.body)
