"""Paths and queries are encoded exactly once, also where little or nothing is to be encoded."""

import pytest

from s3.protocol.messages import Headers, RequestHead
from s3.signatures.canonical import canonical_path, canonical_query


@pytest.mark.parametrize(
    ("sent", "as_path", "as_value"),
    [
        (b"", "", ""),
        (b"aZ09-_.~", "aZ09-_.~", "aZ09-_.~"),
        (b"a/b", "a/b", "a%2Fb"),
        (b"a+b", "a%2Bb", "a%20b"),
        (b"a*b", "a%2Ab", "a%2Ab"),
        (b"a%7eb%2fc", "a~b/c", "a~b%2Fc"),
        (b"a\xffb", "a%FFb", "a%FFb"),
    ],
)
def test_a_text_is_encoded_once(sent, as_path, as_value):
    assert canonical_path(b"/" + sent) == f"/{as_path}"
    head = RequestHead(
        method="GET", path=b"/", query=b"name=" + sent, headers=Headers(()), remote=""
    )
    assert canonical_query(head.parameters) == f"name={as_value}"
