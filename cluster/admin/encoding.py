"""Decodes admin requests and encodes their responses, in the same way for every interface."""

import json
import math
from collections.abc import Sequence
from datetime import datetime
from typing import Any, cast

import msgspec

from cluster.admin.api.base import AdminError, AdminRequest

MAX_REQUEST_BYTES = 128 * 1024  # enough for a policy document inside a JSON string


def decode_http_request[Q: AdminRequest[Any]](
    kind: type[Q], query: Sequence[tuple[str, str]], body: bytes
) -> Q:
    """Decodes a POST from its JSON body, and a GET from its query. Raises AdminError (400)."""
    if not kind.has_body():
        return _decode_query(kind, query)
    if query:
        raise AdminError(400, "a POST takes its fields from a JSON body")
    return decode_admin_request(kind, body)


def decode_admin_request[Q: AdminRequest[Any]](kind: type[Q], body_untrusted: bytes) -> Q:
    """Decodes and validates a request in JSON. An empty body is an empty object. Raises AdminError (400)."""
    try:
        return cast("Q", msgspec.convert(_JSON.decode(body_untrusted or b"{}"), kind))
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise AdminError(400, f"the request is invalid: {error}") from error


def encode_admin_response(content: object) -> bytes:
    """Encodes a response as JSON. Unlike msgspec's encoder, it accepts paths that are not UTF-8."""
    return json.dumps(msgspec.to_builtins(content)).encode() + b"\n"


def _decode_query[Q: AdminRequest[Any]](kind: type[Q], query: Sequence[tuple[str, str]]) -> Q:
    """Decodes a request from a query string, in which only a field whose default is `()` may be repeated."""
    repeatable = {field.name for field in msgspec.structs.fields(kind) if field.default == ()}
    fields: dict[str, Any] = {}
    try:
        for name, value in query:
            (name + value).encode()  # refuses bytes that were not UTF-8
            if name in repeatable:
                fields.setdefault(name, []).append(value)
            elif name in fields:
                raise AdminError(400, f"the request is invalid: `{name}` is given more than once")
            else:
                fields[name] = value
        request = cast("Q", msgspec.convert(fields, kind, strict=False))
    except (msgspec.ValidationError, UnicodeError) as error:
        raise AdminError(400, f"the request is invalid: {error}") from error
    for name, text in fields.items():
        _refuse_guess(name, text, getattr(request, name, ""))
    return request


def _refuse_guess(name: str, text: str, value: object) -> None:
    """Besides numbers and booleans, msgspec's lax mode reads "null" as None, and "2027" as a time in 1970."""
    if value is None:
        raise AdminError(400, f"the request is invalid: give `{name}` a value, or leave it out")
    if isinstance(value, datetime):
        try:
            msgspec.convert(text, datetime)
        except msgspec.ValidationError as error:
            advice = f"write `{name}` like 2027-01-31T12:00:00Z"
            raise AdminError(400, f"the request is invalid: {advice}") from error


def _parse_number(text: str) -> int | float:
    """Reads 5.0 as an integer, as JSON Schema does. Raises ValidationError for a number that is out of range."""
    number = float(text)
    if not math.isfinite(number):
        raise msgspec.ValidationError("a number is out of range")
    return int(number) if number.is_integer() and abs(number) <= 2**53 else number


_JSON = msgspec.json.Decoder(float_hook=_parse_number)
