import pytest
from hypothesis import given, strategies as st

from cluster.base.distinguished_names import normalize_dn
from cluster.base.errors import ConfigError


@pytest.mark.parametrize(
    ("text", "normalized"),
    [
        (" CN = Storage  Admins , DC=Example", "cn=storage admins,dc=example"),
        (r"cn=Doe\2C John,dc=x", r"cn=doe\, john,dc=x"),
        (r"cn=Zo\C3\AB\5c,dc=x", "cn=zoë\\\\,dc=x"),
        ("uid=b+CN=a,dc=x", "cn=a+uid=b,dc=x"),
        (r"cn=admins\,ou=groups,dc=x", r"cn=admins\,ou=groups,dc=x"),
        ("cn=admins，ou=groups,dc=x", r"cn=admins\,ou=groups,dc=x"),
        (r"cn=\#1\00,dc=x", r"cn=\#1\00,dc=x"),
    ],
)
def test_a_name_has_one_spelling_and_no_value_becomes_a_separator(text, normalized):
    assert normalize_dn(text) == normalized == normalize_dn(normalized)


@pytest.mark.parametrize("text", ["", "staff", "cn=a,", "=a", "cn=a\\", r"cn=\ff", "cn=\ud800"])
def test_other_texts_are_refused(text):
    with pytest.raises(ConfigError):
        normalize_dn(text)


@given(st.text("cn=,+\\ #2cAé", max_size=20))
def test_normalizing_again_changes_nothing(text):
    try:
        normalized = normalize_dn(f"cn={text}")
    except ConfigError:
        return
    assert normalize_dn(normalized) == normalized
