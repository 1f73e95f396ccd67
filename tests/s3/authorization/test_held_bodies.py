"""A body is read only for a caller who could be allowed, and counts only if the caller is still allowed at its end."""

from functools import partial

import attrs
import pytest
import trio

from s3.request import Credential
from tests.support.s3.client import Raw
from tests.support.s3.sample_requests import SAMPLES, Store, form, rule, user_with

WITH_BODY = {name: sample for name, sample in SAMPLES.items() if sample.body}
ALL = rule("Allow", "s3:*")


def body_that_first(act):
    """Makes bodies that call `act` before they deliver their first byte."""

    class Body(Raw):
        async def readinto(self, buffer):
            if not self.at:
                await act()
            return await super().readinto(buffer)

    return Body


async def unwanted():
    raise AssertionError("the body was read")


@pytest.mark.parametrize("name", WITH_BODY)
@pytest.mark.parametrize(
    "statements",
    [
        None,
        [],
        [rule("Allow", "s3:*", "arn:aws:s3:::other*")],
        [rule("Allow", "s3:*", condition={"IpAddress": {"aws:SourceIp": "192.0.2.0/24"}})],
        [ALL, rule("Deny", "s3:*")],
    ],
    ids=["unsigned", "no policy", "other bucket", "other address", "denied"],
)
async def test_no_body_is_read_for_a_caller_whom_no_statement_could_allow(name, statements):
    store = Store(user_with(*statements or ()))
    undecided = {"Null": {"s3:x-amz-server-side-encryption": "true"}}
    await store.set_policy(
        rule("Deny", "s3:PutObject", "arn:aws:s3:::bkt/*", undecided, Principal="*")
    )
    response = await store.send(
        WITH_BODY[name], is_signed=statements is not None, make_body=body_that_first(unwanted)
    )
    assert response.status == 403


async def remove_key(store):
    store.keys.credential = None


async def replace_secret(store):
    store.keys.credential = Credential(identity=store.keys.credential.identity, secret="another")


async def detach_policy(store):
    store.grant(user_with())


async def deny_in_bucket(store):
    await store.set_policy(
        rule("Deny", "s3:*", ["arn:aws:s3:::bkt", "arn:aws:s3:::bkt/*"], Principal="*")
    )
    await trio.sleep(1)


@pytest.mark.parametrize(
    ("name", "revoke"),
    [
        (name, revoke)
        for name in WITH_BODY
        for revoke in (remove_key, replace_secret, detach_policy, deny_in_bucket)
        if (name, revoke) != ("CreateBucket", deny_in_bucket)
    ],
)
async def test_a_request_that_is_revoked_during_its_body_changes_nothing(
    name, revoke, autojump_clock
):
    store, stored = Store(user_with(ALL)), []

    async def act():
        await revoke(store)
        stored.append(store.content())

    response = await store.send(WITH_BODY[name], make_body=body_that_first(act))
    assert response.status == 403 or b"<Error><Key>k</Key><Code>AccessDenied<" in response.body
    assert [store.content()] == stored


async def test_a_slow_request_that_is_still_allowed_succeeds(autojump_clock):
    for sample in WITH_BODY.values():
        response = await Store(user_with(ALL)).send(
            sample, make_body=body_that_first(partial(trio.sleep, 3600))
        )
        assert response.status < 300, response.body


@pytest.mark.parametrize("is_signed", [True, False])
async def test_a_form_that_is_revoked_during_its_file_stores_nothing(is_signed, autojump_clock):
    store = Store(user_with(ALL))
    await store.set_policy(rule("Allow", "s3:PutObject", "arn:aws:s3:::bkt/*", Principal="*"))
    before = store.content()[1:]

    class Body(Raw):
        async def readinto(self, buffer):
            if self.at == 2000:
                await deny_in_bucket(store)
            return await super().readinto(buffer[:1000])

    response = await store.send(
        attrs.evolve(form(), body="x" * 5000), is_signed=is_signed, make_body=Body
    )
    assert (response.status, store.content()[1:]) == (403, before)
