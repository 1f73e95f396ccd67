"""Which ACLs of a source count as more than the default."""

import pytest

from cli.migrate.acls import grants_to_others
from s3.protocol.xml import parse_xml

ANN, BOB = "<ID>ann</ID>", "<ID>bob</ID>"
ALL_USERS = "<URI>http://acs.amazonaws.com/groups/global/AllUsers</URI>"


@pytest.mark.parametrize(
    ("owner", "grantees", "expected"),
    [
        (ANN, [ANN], False),
        (ANN, [ANN, ANN], False),
        (ANN, [""], False),  # MinIO
        ("", [ANN], False),  # Garage
        (ANN, [BOB], True),
        ("", [ANN, BOB], True),
        (ANN, [ALL_USERS], True),
        (ANN, [ANN, "<EmailAddress>bob@example.com</EmailAddress>"], True),
    ],
)
def test_only_a_second_party_counts(owner, grantees, expected):
    grants = "".join(f"<Grant><Grantee>{grantee}</Grantee></Grant>" for grantee in grantees)
    text = f"<Acl><Owner>{owner}</Owner><AccessControlList>{grants}</AccessControlList></Acl>"
    assert grants_to_others(parse_xml(text.encode(), None)) is expected
