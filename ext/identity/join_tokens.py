"""Creates join tokens that end with the credential of their maker (ADR 40)."""

from cluster.admin.api.nodes import CreateJoinToken, NewJoinToken
from cluster.admin.handlers.nodes import check_token_request, create_join_token, require_join_server
from cluster.admin.service import AdminContext, AdminOperation
from cluster.node.join.token_uses import bind_token
from cluster.node.join.tokens import decode_token
from ext.identity.authenticator import Authenticator
from ext.identity.credentials import NodeCredential


async def _create(context: AdminContext, request: CreateJoinToken) -> NewJoinToken:
    server = require_join_server(context)
    core = context.node.core
    caller = context.credential
    if caller is None:
        return create_join_token(server, request)
    assert isinstance(caller, NodeCredential)
    check_token_request(request)
    authenticator = Authenticator(core)
    authenticator.refuse_outgoing(caller)
    maker = authenticator.derive(caller, seconds=request.seconds)
    now_ms = core.runtime.wall_ms()
    assert maker.expires_ms is not None
    seconds = min(request.seconds, (maker.expires_ms - now_ms) / 1000)
    text = server.make_token(uses=request.uses, seconds=seconds)
    await bind_token(core, decode_token(text), maker.token)
    return NewJoinToken(text)


CREATE_JOIN_TOKEN = AdminOperation(CreateJoinToken, _create)
