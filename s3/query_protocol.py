"""AWS's query protocol, which STS and IAM speak at `/` of the S3 port: a signed form, and a response in XML.

Source: "AWS query protocol", Smithy 2.0 specification.
"""

import re
from collections.abc import Awaitable
from hashlib import sha256
from urllib.parse import parse_qsl

import attrs

from cluster.base.errors import UnavailableError
from s3.answered import RequestTrace
from s3.errors import S3Error
from s3.protocol.messages import RequestHead, Response
from s3.protocol.xml import DECLARATION, XML_TYPE, element
from s3.request import Credential, Credentials
from s3.signatures import sigv4
from s3.signatures.presigned import session_token_of

_CODES_OF_S3 = {
    "InvalidAccessKeyId": "InvalidClientTokenId",
    "InvalidToken": "InvalidClientTokenId",
}
_SIGNED_SERVICE = re.compile(r"/([a-z0-9-]+)/aws4_request,")


class QueryError(Exception):
    """An error with one of the codes of a service."""

    def __init__(self, code: str, message: str, status: int = 400) -> None:
        super().__init__(message)
        self.code = code
        self.status = status


def signed_service(head: RequestHead) -> str:
    """Returns the service for which a request claims to be signed in a header, such as "iam", or an empty string."""
    match = _SIGNED_SERVICE.search(head.headers.get(b"authorization") or "")
    return match[1] if match else ""


def parse_query_form(head: RequestHead, form: bytes, max_fields: int) -> dict[str, str]:
    """Returns the parameters from the query and the body. Raises QueryError."""
    try:
        in_body = parse_qsl(
            form.decode(), keep_blank_values=True, errors="strict", max_num_fields=max_fields
        )
        pairs = [*head.parameters, *in_body]
        # Encoding fails for the surrogates that stand for invalid UTF-8 in the query.
        fields = {name: value.encode().decode() for name, value in pairs}
    except ValueError:
        problem = f"the parameters are not a form in UTF-8 with at most {max_fields} fields"
        raise QueryError("MalformedQueryString", problem) from None
    if len(fields) < len(pairs):
        raise QueryError("InvalidParameterValue", "a parameter is given twice")
    return fields


@attrs.frozen
class QueryService:
    """A service, by its name in signatures and the XML namespace of its responses."""

    name: str
    namespace: str

    async def authenticate(
        self, credentials: Credentials, head: RequestHead, form: bytes, now: float
    ) -> Credential:
        """Verifies a signature that covers the whole form, for any region. Raises QueryError or S3Error."""
        digest = sha256(form).hexdigest()
        signed = sigv4.parse(head, body_digest=digest)
        if signed is None or signed.presigned:
            raise QueryError(
                "MissingAuthenticationToken", "the request must be signed in a header", 403
            )
        if signed.payload != digest:
            raise S3Error("SignatureDoesNotMatch", "The signature must cover the body.")
        credential = await credentials.find(signed.access_key, session_token_of(head))
        secret = None if credential is None else credential.secret
        sigv4.verify(head, signed, secret=secret, region="", now=now, service=self.name)
        assert credential is not None  # verify has refused an unknown key
        return credential

    def respond(self, action: str, result: str, trace: RequestTrace) -> Response:
        """Returns the response to an action. `result` is a sequence of elements."""
        metadata = f"<ResponseMetadata>{element('RequestId', trace.request_id)}</ResponseMetadata>"
        return self._response(
            200, f"{action}Response", f"<{action}Result>{result}</{action}Result>{metadata}"
        )

    async def with_errors(self, answer: Awaitable[Response], trace: RequestTrace) -> Response:
        """Returns an answer, or the response for its QueryError, S3Error or UnavailableError."""
        try:
            return await answer
        except QueryError as error:
            failure = error
        except S3Error as error:
            if error.code in _CODES_OF_S3:
                failure = QueryError(_CODES_OF_S3[error.code], error.message, 403)
            else:
                failure = QueryError(error.code, error.message, error.status)
        except UnavailableError as error:
            trace.reason = str(error)
            failure = QueryError("ServiceUnavailable", "the store is unavailable: try again", 503)
        trace.code = failure.code
        trace.reason = trace.reason or str(failure)
        if failure.status == 403:
            trace.denial = trace.reason
        fields = element("Type", "Receiver" if failure.status >= 500 else "Sender")
        fields += element("Code", failure.code) + element("Message", failure)
        content = f"<Error>{fields}</Error>{element('RequestId', trace.request_id)}"
        return self._response(failure.status, "ErrorResponse", content)

    def _response(self, status: int, root: str, content: str) -> Response:
        body = f'{DECLARATION}<{root} xmlns="{self.namespace}">{content}</{root}>'
        return Response(status=status, headers=[XML_TYPE], body=body.encode("utf-8", "replace"))
