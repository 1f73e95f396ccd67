"""Keeps schemathesis from formatting directories of the machine, and refines one of its checks."""

import os

import schemathesis


@schemathesis.hook
def before_call(context, case, kwargs):
    """Moves the absolute paths in a body into the directory of the test."""
    for name in ("directory", "new"):
        path = case.body.get(name) if isinstance(case.body, dict) else None
        if isinstance(path, str) and path.startswith("/"):
            case.body[name] = f"{os.environ['FUZZED_DRIVES']}/x{path.replace('/', '_')}"


@schemathesis.check
def valid_requests_are_decoded(context, response, case):
    """Status 400 may refuse a valid request for its meaning, such as a malformed policy, but not for its form."""
    if case.meta is not None and case.meta.generation.mode.is_positive:
        assert "the request is invalid" not in response.text, response.text
