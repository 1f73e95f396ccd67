"""A tenant cannot use up the last of the reserve with the settings of its buckets."""

from s3.policies.language import grants_of
from s3.request import Identity
from tests.support.website.store import ROOT, WebStore, policy, statement

OWN_POLICY = policy(statement("s3:*", "*", None)).decode()
ANN = Identity(access_key="AN", owner="root", user="ann", grants=grants_of((OWN_POLICY,)))


async def test_only_root_may_add_large_settings_when_the_drives_are_out_of_space():
    store = WebStore()
    await store.put("/site")
    store.objects.is_out_of_space = True

    async def put_policy(caller, size):
        document = policy(statement("s3:GetObject", f"site/{'k' * size}", Effect="Deny"))
        return (await store.send("PUT", "/site?policy", document, caller=caller)).status

    assert await put_policy(ANN, 1000) == 204
    assert await put_policy(ANN, 5000) == 507
    assert await put_policy(ROOT, 6000) == 204
    assert await put_policy(ANN, 5000) == 204  # which frees space
