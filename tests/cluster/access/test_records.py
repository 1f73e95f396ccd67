"""Records round-trip through a pinned encoding, and all other bytes raise the same type of error."""

import pytest
from hypothesis import given, strategies as st

from cluster.access.records import (
    AccessKey,
    Account,
    AdminToken,
    ClaimRule,
    Details,
    Policy,
    Provider,
    Providers,
    RecordError,
    RegistryEntries,
    Role,
    SignOut,
    StoredEntry,
    User,
    UserGroup,
    check_account_name,
    check_name,
    decode_record,
    document_name,
    encode_record,
    is_key_id,
)
from cluster.base.errors import ConfigError

USER = User(name="ann", user_id=b"u" * 16, disabled=False, policies=("readonly",), created_ms=7)
KEY = AccessKey(
    key_id="SK" + "A" * 18, sealed=b"x", user="ann", user_id=b"u" * 16, disabled=True, created_ms=8
)
POLICY = Policy(name="mine", document="{}")
ACCOUNT = Account(name="sales", created_ms=9, account_id=b"a" * 16)
GROUP = UserGroup("ops", False, ("mine",), 1)
TOKEN = AdminToken("ST1", "a", "ann", 1, 2, "AQ")
PROVIDER = Provider(
    name="p",
    generation=b"g",
    issuer="i",
    audiences=("a",),
    rules=(ClaimRule("mine", (("sub", "*"),)),),
    policy_claim="c",
    claims=("e",),
    account="root",
    account_id=b"",
    client_id="d",
    client_secret=b"s",
    scopes=("o",),
    label="l",
    ca_certificates="t",
    keys="k",
    allow_http=True,
)
ROLE = Role(
    name="r", role_id=b"i", generation=b"g", account="root", account_id=b"", created_ms=1, trust_policy="t",
    trusted_ids=(("a", "n", "i"),), max_session_seconds=2, policies=("p",), inline_policies=(("n", "d"),),
    details=Details("/", "d", (("k", "v"),)),
)  # fmt: skip
OF_VERSION_1_0 = {
    GROUP: "534341430195a567726f7570a36f7073c291a46d696e6501",
    USER: "53434143019ba475736572a3616e6ec410" + "75" * 16 + "c291a8726561646f6e6c7907a4726f6f74c40090c400c400",
    POLICY: "534341430193a6706f6c696379a46d696e65a27b7d",
}  # fmt: skip
PINNED = {
    ROLE: (
        "53434143019da4726f6c65a172c40169c40167a4726f6f74c40001a1749193a161a16ea1690291a1709192a16"
        "ea16493a12fa1649192a16ba176"
    ),
    GROUP: "534341430197a567726f7570a36f7073c291a46d696e65019093a12fa090",
    TOKEN: "534341430197a5746f6b656ea3535431a161a3616e6e0102a24151",
    RegistryEntries("k", (StoredEntry("n", b"s", b"x", ("h",)),)): (
        "534341430193a87265676973747279a16b9194a16ec40173c4017891a168"
    ),
    SignOut("ST1"): "534341430192a87369676e2d6f7574a3535431",
    Providers((PROVIDER,)): (
        "534341430192a970726f76696465727391dc0011a170c40167a16991a1619192a46d696e659192"
        "a3737562a12aa16391a165a4726f6f74c400a164c4017391a16fa16ca174a16bc390"
    ),
    USER: "53434143019ea475736572a3616e6ec410" + "75" * 16 + (
        "c291a8726561646f6e6c7907a4726f6f74c40090c400c4009093a12fa090c0"
    ),
    KEY: "53434143019aa36b6579b4534b" + "41" * 18 + "c40178a3616e6ec410" + "75" * 16 + "c308c0a0c400",
    POLICY: "534341430195a6706f6c696379a46d696e65a27b7d0193a12fa090",
    ACCOUNT: "534341430194a76163636f756e74a573616c657309c410" + "61" * 16,
}  # fmt: skip


@pytest.mark.parametrize("record", PINNED, ids=lambda record: type(record).__name__)
def test_the_stored_bytes_are_pinned(record):
    data = encode_record(record)
    assert data.hex() == PINNED[record]
    assert decode_record(document_name(record), data, type(record)) == record


@pytest.mark.parametrize("record", OF_VERSION_1_0, ids=lambda record: type(record).__name__)
def test_the_shorter_records_of_version_1_0_are_read(record):
    data = bytes.fromhex(OF_VERSION_1_0[record])
    assert decode_record(document_name(record), data, type(record)) == record


@pytest.mark.parametrize(
    ("name", "data", "kind"),
    [
        (b"access/user/bob", encode_record(USER), User),  # the record of another name
        (b"access/user/ann", encode_record(POLICY), User),
        (b"access/user/ann", b"SCAC\x02" + encode_record(USER)[5:], User),
        (b"access/user/ann", b"SCLY\x01" + encode_record(USER)[5:], User),
        (b"access/user/ann", encode_record(USER) + b"\0", User),
        (b"access/user/ann", b"", User),
    ],
)
def test_a_malformed_or_mismatched_record_is_refused(name, data, kind):
    with pytest.raises(RecordError):
        decode_record(name, data, kind)


@given(st.binary(max_size=60))
def test_arbitrary_bytes_decode_to_a_record_or_raise_the_expected_error(tail):
    with pytest.raises(RecordError):
        decode_record(b"access/user/nobody", b"SCAC\x01" + tail, User)


@pytest.mark.parametrize("name", ["", "a/b", "a b", "é", "x" * 65, "a\n"])
def test_invalid_names_are_refused(name):
    with pytest.raises(ConfigError):
        check_name("user", name)


@pytest.mark.parametrize("name", ["", "a/b", "123456789012", "*"])
def test_invalid_account_names_are_refused(name):
    with pytest.raises(ConfigError):
        check_account_name(name)


def test_the_shape_of_key_ids():
    for text in ("SK" + "A2" * 9, "minioadmin", "app", "a/b:c", "x" * 128):
        assert is_key_id(text)
    for text in ("", "SK", "a,b", "a b", "x" * 129, "ännä", "SK" + "A" * 18 + "\n"):
        assert not is_key_id(text)


def test_an_encrypted_secret_does_not_reveal_its_plaintext():
    assert "secret" not in repr(KEY)
