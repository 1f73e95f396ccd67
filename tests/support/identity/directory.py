"""A real node that is connected to a real slapd, as the tests of LDAP use it."""

import contextlib
import itertools
from xml.etree import ElementTree as ET

import httpx2
import pytest

from cli.client import send_request
from cluster.admin.api import iam, ldap
from tests.support.e2e.callers import LISTENING
from tests.support.e2e.client import Client, trusting_context
from tests.support.e2e.node import running_node
from tests.support.identity.slapd import READER_PASSWORD, password_of, running_slapd

_ADDRESSES = (f"127.0.{number // 250 + 1}.{number % 250 + 1}" for number in itertools.count())


def ask_sts(server, name, password=None, *, address=None, **more):
    """Calls AssumeRoleWithLDAPIdentity, by default from a new address. Returns the texts of the answer by element."""
    form = {
        "Action": "AssumeRoleWithLDAPIdentity",
        "Version": "2011-06-15",
        "LDAPUsername": name,
        "LDAPPassword": password_of(name) if password is None else password,
    }
    transport = httpx2.HTTPTransport(
        local_address=address or next(_ADDRESSES), verify=trusting_context()
    )
    with httpx2.Client(transport=transport, timeout=120) as http:
        answer = http.post(server.endpoint, data=form | more)
    texts = {one.tag.partition("}")[2]: one.text for one in ET.fromstring(answer.text).iter()}
    return texts | {"status": answer.status_code}


def assume(server, name, password=None, **more):
    """Returns the key pair and the token of a new session."""
    answer = ask_sts(server, name, password, **more)
    assert answer["status"] == 200, answer
    return answer["AccessKeyId"], answer["SecretAccessKey"], answer["SessionToken"]


def may_write(server, credential, key="key"):
    """Returns whether a key pair or a session may write to the bucket `data`."""
    access_key, secret_key, *token = credential
    with contextlib.closing(Client(server.endpoint, access_key, secret_key)) as client:
        headers = {"x-amz-security-token": token[0]} if token else {}
        status, _, body = client.ask("PUT", f"/data/{key}", b"x", "", headers)
    assert status in {200, 403}, body
    return status == 200


class Connected:
    """A node with the bucket `data`, its directory, and its audit file."""

    def __init__(self, node, slapd, audit=None):
        self.node, self.slapd, self.audit = node, slapd, audit

    def send(self, request):
        return send_request(self.node.state, request)

    def connect(self, **changes):
        """Sets the directory, and returns why it cannot be searched, or None."""
        return self.send(ldap.SetLdap(self.slapd.settings(**changes), READER_PASSWORD)).problem

    def add_writer(self, name, dn=None, **attributes):
        """Adds a person in a group of its own that may write, and returns its name in the directory."""
        dn = self.slapd.add_person(name, dn, **attributes)
        group = self.slapd.add_group(f"of-{name.encode().hex()}", dn)
        self.send(ldap.SetLdapGroup(group, ("readwrite",)))
        return dn

    def new_key(self, name):
        pair = self.send(iam.CreateAccessKey(self.send(ldap.AddLdapUser(name)).user))
        return pair.access_key, pair.secret_key

    def sync(self):
        """Synchronizes, and returns the states of all users."""
        self.send(ldap.SyncLdap())
        return {one.user: one.state for one in self.send(ldap.ListLdapUsers())}


@contextlib.contextmanager
def connected_node(root, *arguments):
    with (
        running_slapd(root / "slapd") as slapd,
        contextlib.ExitStack() as stack,
    ):
        with pytest.MonkeyPatch.context() as environment:
            environment.setenv("STORECTL_AUDIT_FILE", str(root / "audit"))
            node = stack.enter_context(
                running_node(root / "node", drives=1, arguments=(*LISTENING, *arguments))
            )
        with contextlib.closing(Client(node.endpoint, node.access_key, node.secret_key)) as client:
            assert client.ask("PUT", "/data")[0] == 200
        world = Connected(node, slapd, root / "audit")
        assert world.connect() is None
        yield world
        assert " bug " not in node.log.read_text()
