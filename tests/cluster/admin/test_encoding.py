"""The fields of a GET come from its query."""

import pytest

from cluster.admin.api.base import AdminError
from cluster.admin.api.history import GetHistory
from cluster.admin.encoding import decode_http_request


@pytest.mark.parametrize("value", ["null", "NULL"])
def test_the_word_null_does_not_lift_a_bound(value):
    with pytest.raises(AdminError, match="give `until` a value, or leave it out"):
        decode_http_request(GetHistory, [("until", value)], b"")


def test_the_word_null_is_text_where_text_is_meant():
    assert decode_http_request(GetHistory, [("prefix", "null")], b"") == GetHistory(prefix="null")


@pytest.mark.parametrize("value", ["2027", "20270131", "0.5", "1e3"])
def test_a_number_is_not_taken_for_a_time(value):
    with pytest.raises(AdminError, match="write `since` like 2027-01-31T12:00:00Z"):
        decode_http_request(GetHistory, [("since", value)], b"")


def test_a_time_keeps_its_zone():
    request = decode_http_request(GetHistory, [("since", "2027-01-31T12:00:00+01:00")], b"")
    assert request.since.isoformat() == "2027-01-31T12:00:00+01:00"
