"""Answers the requests of IAM clients: authenticates, checks the admin actions, and runs the handler.

Source: AWS Identity and Access Management API Reference, version 2010-05-08.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from cluster.admin.service import AdminCall
from ext.api import Extension
from ext.iam.attachments import IAM_ATTACHMENT_ACTIONS
from ext.iam.calls import IamAction, IamCall
from ext.iam.credentials import IAM_CREDENTIAL_ACTIONS
from ext.iam.groups import IAM_GROUP_ACTIONS
from ext.iam.parameters import IamParameters
from ext.iam.policies import IAM_POLICY_ACTIONS
from ext.iam.providers import IAM_PROVIDER_ACTIONS
from ext.iam.roles import IAM_ROLE_ACTIONS
from ext.iam.tags import IAM_TAG_ACTIONS
from ext.iam.users import IAM_USER_ACTIONS
from ext.identity.callers import describe_caller
from ext.identity.credentials import NodeCredential
from ext.site import S3PortSite, WebCaller
from s3.answered import RequestTrace
from s3.protocol.messages import RequestBody, RequestHead, Response, read_short_body
from s3.protocol.router import NOWHERE
from s3.query_protocol import QueryError, QueryService, parse_query_form

IAM_ACTIONS: Mapping[str, IamAction] = {
    **IAM_USER_ACTIONS,
    **IAM_CREDENTIAL_ACTIONS,
    **IAM_GROUP_ACTIONS,
    **IAM_ROLE_ACTIONS,
    **IAM_POLICY_ACTIONS,
    **IAM_ATTACHMENT_ACTIONS,
    **IAM_PROVIDER_ACTIONS,
    **IAM_TAG_ACTIONS,
}
_VERSION = "2010-05-08"
_IAM = QueryService("iam", f"https://iam.amazonaws.com/doc/{_VERSION}/")
_MAX_FORM_BYTES = 128 * 1024  # for a policy and 50 tags, in percent-encoding
_MAX_FIELDS = 256


def setup_iam() -> Extension:
    """Returns the extension."""
    return Extension(s3_services={_IAM.name: _respond})


async def _respond(
    site: S3PortSite, head: RequestHead, body: RequestBody, trace: RequestTrace
) -> Response:
    return await _IAM.with_errors(_answer(site, head, body, trace), trace)


async def _answer(
    site: S3PortSite, head: RequestHead, body: RequestBody, trace: RequestTrace
) -> Response:
    if (form := await read_short_body(body, _MAX_FORM_BYTES)) is None:
        raise QueryError("ValidationError", f"the request has more than {_MAX_FORM_BYTES} bytes")
    credential = await _IAM.authenticate(site.credentials, head, form, site.now())
    assert isinstance(credential, NodeCredential)
    trace.identity = credential.identity
    fields = parse_query_form(head, form, _MAX_FIELDS)
    name = fields.pop("Action", "")
    if (action := IAM_ACTIONS.get(name)) is None:
        raise QueryError("InvalidAction", f"storectl does not support the IAM action {name:.64}")
    trace.route = replace(NOWHERE, operation=f"Iam:{name}")
    if fields.pop("Version", _VERSION) != _VERSION:
        raise QueryError("InvalidParameterValue", f"the Version must be {_VERSION}")
    caller = describe_caller(head, credential, None, site.context.access_now())
    _authorize(site, caller, name, action)
    call = IamCall(site, caller, action, IamParameters(fields, action.parameters.split()))
    return _IAM.respond(name, await action.handler(call) or "", trace)


def _authorize(site: S3PortSite, caller: WebCaller, name: str, action: IamAction) -> None:
    """Raises QueryError unless the admin listener would accept each operation that an action needs."""
    for kind in action.needs:
        if refusal := caller.refusal_of(kind):
            site.emit(
                AdminCall(
                    action=kind.action(),
                    is_change=kind.is_change(),
                    caller=caller.admin,
                    status=403,
                )
            )
            raise QueryError("AccessDenied", f"{refusal}, which iam:{name} needs", 403)
