"""Accounts: each has its own buckets, and uses those of others only where both sides allow it."""

import pytest
from msgspec.structs import replace

from tests.support.s3.accounts import ALL, CALLERS, SALES, Store, allow, policy
from tests.support.s3.client import md5_header


@pytest.fixture
async def store():
    store = Store()
    assert await store.status("rob", "PUT", "/bkt") == 200
    assert await store.status("rob", "PUT", "/bkt/k", b"x") == 200
    assert await store.status("ann", "PUT", "/own") == 200
    assert await store.status("ann", "PUT", "/own/k", b"x") == 200
    return store


async def test_an_account_sees_and_uses_its_own_buckets(store):
    for who, seen, other in (("rob", "bkt", "own"), ("root", "bkt", "own"), ("ann", "own", "bkt")):
        listed = (await store.ask(who, "GET", "/")).body.decode()
        assert f"<Name>{seen}<" in listed
        assert f"<Name>{other}<" not in listed
        assert await store.status(who, "GET", f"/{seen}/k") == 200
        for method, target in (
            ("GET", f"/{other}/k"), ("HEAD", f"/{other}/k"), ("PUT", f"/{other}/k"), ("DELETE", f"/{other}/k"),
            ("GET", f"/{other}"), ("HEAD", f"/{other}"), ("DELETE", f"/{other}"), ("GET", f"/{other}?acl"),
            ("GET", f"/{other}/none"), ("PUT", f"/{other}?versioning"), ("GET", f"/{other}?cors"),
        ):  # fmt: skip
            assert await store.status(who, method, target) == 403, (who, method, target)
    assert await store.status("ann", "GET", "/none/k") == 404
    assert await store.status("bob", "GET", "/own/k") == 403
    assert len(store.objects.rows) == 2


async def test_the_name_of_a_bucket_is_taken_for_all_accounts(store):
    for who in ("ann", "rob", "root"):
        taken, own = ("bkt", "own") if who == "ann" else ("own", "bkt")
        assert await store.code(who, "PUT", f"/{taken}") == b"BucketAlreadyExists"
        assert await store.status(who, "PUT", f"/{own}") == 200  # as in us-east-1


async def test_users_of_an_account_that_a_bucket_allows_also_need_their_own_policy(store):
    own = policy(allow(SALES, "GetObject", "PutObject"), allow(SALES, "ListBucket", where=""))
    assert await store.status("rob", "PUT", "/bkt?policy", own) == 204
    assert await store.status("ann", "GET", "/bkt/k") == 200
    assert await store.status("ann", "PUT", "/bkt/new", b"y") == 200
    assert await store.status("ann", "GET", "/bkt/none") == 404
    assert await store.status("bob", "GET", "/bkt/k") == 403
    assert await store.status("nobody", "GET", "/bkt/k") == 403
    assert await store.status("ann", "DELETE", "/bkt/k") == 403
    assert await store.status("ann", "PUT", "/own/copy", x_amz_copy_source="bkt/k") == 200
    assert await store.status("rob", "PUT", "/bkt/copy", x_amz_copy_source="own/k") == 403
    assert await store.status("root", "PUT", "/bkt/copy", x_amz_copy_source="own/k") == 403
    listed = (await store.ask("ann", "GET", "/bkt?list-type=2&fetch-owner=true")).body
    assert (listed.count(b"<ID>root</ID>"), listed.count(b"<ID>sales</ID>")) == (1, 1)
    many = b"<Delete><Object><Key>k</Key></Object></Delete>"
    more = {name.replace("-", "_"): value for name, value in md5_header(many).items()}
    deleted = await store.ask("ann", "POST", "/bkt?delete", many, **more)
    assert b"<Code>AccessDenied<" in deleted.body
    own = policy(allow("*", "GetObject"), allow(SALES, "*", effect="Deny", where="/k"))
    assert await store.status("rob", "PUT", "/bkt?policy", own) == 204
    assert await store.status("ann", "GET", "/bkt/new") == 200
    assert await store.status("bob", "GET", "/bkt/k") == 403
    assert await store.status("nobody", "GET", "/bkt/k") == 200
    assert await store.status("ann", "GET", "/bkt/k") == 403


async def test_conditions_name_the_accounts_of_caller_and_bucket(store):
    caller = allow("*", "GetObject", Condition={"StringEquals": {"aws:PrincipalAccount": "sales"}})
    assert await store.status("rob", "PUT", "/bkt?policy", policy(caller)) == 204
    assert await store.status("ann", "GET", "/bkt/k") == 200
    assert await store.status("nobody", "GET", "/bkt/k") == 403
    only_own = {
        "Effect": "Deny", "Action": "s3:*", "Resource": "*",
        "Condition": {"StringNotEquals": {"aws:ResourceAccount": "sales"}},
    }  # fmt: skip
    CALLERS["eve"] = ("sales", "eve", [*ALL, only_own])
    assert await store.status("eve", "GET", "/own/k") == 200
    assert await store.status("eve", "GET", "/bkt/k") == 403
    assert await store.status("eve", "PUT", "/own/copy", x_amz_copy_source="bkt/k") == 403


async def test_acls_grant_permissions_to_accounts(store):
    assert await store.status("rob", "PUT", "/bkt/k", b"x", x_amz_grant_read='id="sales"') == 200
    assert await store.status("ann", "GET", "/bkt/k") == 200
    assert await store.status("bob", "GET", "/bkt/k") == 403
    assert await store.status("nobody", "GET", "/bkt/k") == 403
    shown = (await store.ask("rob", "GET", "/bkt/k?acl")).body
    assert b"<ID>sales</ID>" in shown
    assert await store.status("rob", "PUT", "/bkt/k?acl", shown) == 200
    assert await store.status("ann", "GET", "/bkt/k") == 200
    assert await store.status("rob", "PUT", "/bkt?acl", x_amz_grant_write="id=sales") == 200
    assert await store.status("ann", "PUT", "/bkt/by-ann", b"x") == 200
    assert await store.status("ann", "GET", "/bkt") == 403
    block = (
        b"<PublicAccessBlockConfiguration><BlockPublicAcls>true</BlockPublicAcls>"
        b"<IgnorePublicAcls>true</IgnorePublicAcls></PublicAccessBlockConfiguration>"
    )
    assert await store.status("rob", "PUT", "/bkt?publicAccessBlock", block) == 200
    assert await store.status("ann", "GET", "/bkt/k") == 200  # an account is not the public


@pytest.mark.parametrize("target", ["/bkt/k", "/bkt/k?acl", "/bkt?acl", "/new"])
async def test_grants_to_accounts_that_do_not_exist_are_refused(store, target):
    assert await store.code("rob", "PUT", target, x_amz_grant_read="id=slaes") == b"InvalidArgument"


async def test_a_policy_names_accounts_that_exist(store):
    for principal, missing in (
        ("slaes:root", b"no account slaes"),
        ("sales:user/an", b"no user an"),
    ):
        wrong = policy(allow({"AWS": f"arn:aws:iam::{principal}"}, "GetObject"))
        answer = await store.ask("rob", "PUT", "/bkt?policy", wrong)
        assert (answer.status, missing in answer.body) == (400, True)


ANN = "arn:aws:iam::sales:user/ann"
ALL_BUT_ANN = {
    "Effect": "Deny", "NotPrincipal": {"AWS": [ANN, SALES["AWS"]]}, "Action": "s3:GetObject",
    "Resource": "arn:aws:s3:::bkt/*",
}  # fmt: skip


def only_if(key, value):
    return allow("*", "GetObject", Condition={"StringLike": {key: value}})


@pytest.mark.parametrize(
    ("name", "statements"),
    [
        ("ann", [allow({"AWS": ANN}, "GetObject")]),
        ("ann", [allow("*", "GetObject"), ALL_BUT_ANN]),
        ("sales", [allow(SALES, "GetObject")]),
        ("sales", [allow({"CanonicalUser": "sales"}, "GetObject")]),
        ("sales", [only_if("aws:PrincipalAccount", "sales")]),
        ("sales", [only_if("aws:PrincipalArn", "arn:aws:iam::sales:user/*")]),
    ],
)
async def test_a_name_that_is_used_again_inherits_nothing_from_a_policy(store, name, statements):
    text = policy(*statements)
    assert await store.status("rob", "PUT", "/bkt?policy", text) == 204
    assert await store.status("ann", "GET", "/bkt/k") == 200
    store.ids[name] = f"{name}:2"
    assert await store.status("ann", "GET", "/bkt/k") == 403
    shown = (await store.ask("rob", "GET", "/bkt?policy")).body
    assert f'"{name}:1"'.encode() in shown
    await store.ask("rob", "PUT", "/bkt?policy", shown)
    assert await store.status("ann", "GET", "/bkt/k") == 403
    assert await store.status("rob", "PUT", "/bkt?policy", text) == 204
    assert await store.status("ann", "GET", "/bkt/k") == 200


async def test_a_very_long_header_satisfies_no_allow_and_every_deny(store):
    like = {"Condition": {"StringLike": {"aws:Referer": "*a*"}}}
    for effect, who, statuses in (
        ("Allow", "nobody", [200, 403, 403]),
        ("Deny", "rob", [403, 200, 403]),
    ):
        await store.ask(
            "root", "PUT", "/bkt?policy", policy(allow("*", "GetObject", effect=effect, **like))
        )
        referers = ("a" * 2048, "b" * 2048, ("a" if effect == "Allow" else "b") * 2049)
        assert [await store.status(who, "GET", "/bkt/k", referer=r) for r in referers] == statuses


async def test_the_user_id_is_not_the_name(store):
    assert (
        await store.status("rob", "PUT", "/bkt?policy", policy(only_if("aws:userid", "ann:1")))
        == 204
    )
    assert await store.status("ann", "GET", "/bkt/k") == 200
    store.ids["ann"] = "ann:2"
    assert await store.status("ann", "GET", "/bkt/k") == 403


async def test_a_deny_for_a_user_overrides_the_users_own_policy(store):
    deny = allow({"AWS": "arn:aws:iam::root:user/rob"}, "GetObject", effect="Deny")
    assert await store.status("root", "PUT", "/bkt?policy", policy(deny)) == 204
    assert await store.status("rob", "GET", "/bkt/k") == 403
    assert (
        await store.status(
            "root",
            "PUT",
            "/bkt?policy",
            policy(ALL_BUT_ANN | {"NotPrincipal": {"AWS": "123456789012"}}),
        )
        == 204
    )
    assert [await store.status(who, "GET", "/bkt/k") for who in ("root", "rob")] == [200, 403]


async def test_the_root_key_pair_can_remove_a_policy_that_locks_an_account_out(store):
    deny = policy(allow("*", "*", effect="Deny", where=""), allow("*", "*", effect="Deny"))
    deny = deny.replace(b"bkt", b"own")
    assert await store.status("ann", "PUT", "/own?policy", deny) == 204
    assert await store.status("ann", "DELETE", "/own?policy") == 403
    assert await store.status("rob", "DELETE", "/own?policy") == 403
    assert await store.status("root", "DELETE", "/own?policy") == 204
    assert await store.status("ann", "GET", "/own/k") == 200


async def test_a_bucket_that_now_belongs_to_another_account_is_refused(store):
    assert await store.status("ann", "GET", "/own/k") == 200
    store.objects.buckets["own"] = replace(
        store.objects.buckets["own"], owner="root", attributes=b""
    )
    assert await store.status("ann", "GET", "/own/k") == 403
