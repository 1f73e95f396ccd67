"""A gateway with callers of several accounts."""

import json

import attrs

from s3.policies.language import EVERYTHING, grants_of
from s3.request import Credential, Identity
from tests.support.s3.client import Raw
from tests.support.s3.fake_objects import FakeObjects
from tests.support.s3.service import ACCESS, SECRET, gateway, request

ALL = [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]
CALLERS = {
    "root": ("root", "", None),
    "rob": ("root", "rob", ALL),
    "ann": ("sales", "ann", ALL),
    "bob": ("sales", "bob", []),  # without policies
    "nobody": ("", "", []),
}


class Store:
    """A gateway that callers of several accounts use."""

    def __init__(self):
        self.objects = FakeObjects()
        self.events = []
        self.ids = {"root": "root"} | {name: f"{name}:1" for name in ("sales", "rob", "ann", "bob")}
        self.gateway = gateway(self.objects, self.events)
        self.gateway._context = attrs.evolve(self.gateway._context, find_id=self.find_id)

    async def find_id(self, account, user):
        return self.ids.get(user or account) if account in self.ids else None

    async def ask(self, who, method, target, body=b"", **headers):
        account, user, statements = CALLERS[who]
        grants = EVERYTHING if statements is None else grants_of((policy(*statements).decode(),))
        if statements == []:
            grants = grants_of(())
        identity = Identity(
            access_key=ACCESS,
            owner=account,
            grants=grants,
            user=user,
            owner_id=self.ids.get(account, ""),
            user_id=self.ids.get(user, ""),
        )
        self.gateway._credentials.credential = Credential(identity=identity, secret=SECRET)
        more = [
            (name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()
        ]
        more.append((b"content-length", b"%d" % len(body)))
        kind = "none" if who == "nobody" else "good"
        head = request(method, target, kind, more=more, payload="UNSIGNED-PAYLOAD")
        return await self.gateway.handle(head, Raw(body))

    async def status(self, *args, **headers):
        return (await self.ask(*args, **headers)).status

    async def code(self, *args, **headers):
        return (await self.ask(*args, **headers)).body.partition(b"<Code>")[2].partition(b"<")[0]


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements}).encode()


def allow(principal, *actions, effect="Allow", where="/*", **more):
    return {
        "Effect": effect, "Principal": principal, "Action": [f"s3:{a}" for a in actions],
        "Resource": f"arn:aws:s3:::bkt{where}", **more,
    }  # fmt: skip


SALES = {"AWS": "arn:aws:iam::sales:root"}
