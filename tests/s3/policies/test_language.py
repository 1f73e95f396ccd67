"""Validation and matching in the policy language, and a comparison of the evaluator with a slow reference."""

import json
import time

import attrs
import pytest
from hypothesis import example, given, strategies as st

from cluster.access.records import BUILT_IN_POLICIES
from s3.operations import all_actions
from s3.policies.conditions import PolicyError
from s3.policies.decision import Decision, Question, evaluate
from s3.policies.language import (
    ARN,
    BUILT_IN,
    DENIED,
    EVERYTHING,
    NO_GRANTS,
    Grants,
    Statements,
    grants_of,
    object_arn,
    parse_policy,
    without_effect,
)
from s3.policies.patterns import NO_FACTS, compile_pattern
from s3.policies.principals import ACCOUNT_ID, PrincipalName
from tests.s3.policies.statements import Facts, policy

STATEMENT = {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"}


def decide(grants, action, resource, facts=NO_FACTS, *, of_bucket=(), is_foreign=False, **mode):
    question = Question(action, resource, facts, **mode)
    return evaluate(question, grants, Statements(of_bucket), is_foreign=is_foreign)


def may(*arguments, **more):
    return decide(*arguments, **more) is Decision.ALLOW


def changed(**fields):
    return policy({k: v for k, v in {**STATEMENT, **fields}.items() if v is not None})


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "not JSON"),
        ("[" * 100_000, "not JSON"),
        ("[]", "must be a JSON object"),
        ('{"Version": "2012-10-17", "Statement": [1]}', "must be a JSON object"),
        (json.dumps({"Version": "2012-10-18", "Statement": [STATEMENT]}), "Version"),
        (changed(Resource="arn:aws:s3:::${a}").replace("2012", "2008"), "variables need"),
        (policy(), "list of statements"),
        (policy(STATEMENT, id="x"), "id is not supported"),
        (changed(NotAction="s3:*"), "exclude each other"),
        (changed(NotResource="*"), "exclude each other"),
        (changed(Principal="*"), "Principal is not supported"),
        (changed(Condition=[]), "statement 1: Condition must be"),
        (changed(Condition={"Bool": 1}), "Condition Bool must be"),
        (changed(Condition={"Same": {"aws:username": "ann"}}), "operator Same is not supported"),
        (changed(Condition={"ForSome:StringLike": {"aws:username": "ann"}}), "is not supported"),
        (changed(Condition={"StringLike": {"s3:accesspointnetworkorigin": "1.2"}}),
         "key s3:accesspointnetworkorigin is not supported"),
        (changed(Condition={"IpAddress": {"aws:SourceIp": "10.0.0.0.0"}}), "cannot compare"),
        (changed(Condition={"NumericLessThan": {"s3:max-keys": "few"}}), "cannot compare"),
        (changed(Condition={"DateLessThan": {"aws:CurrentTime": ["2026-12-17", "soon"]}}), "cannot compare"),
        (changed(Condition={"Bool": {"aws:SecureTransport": "maybe"}}), "cannot compare"),
        (changed(Condition={"Null": {"aws:username": {}}}), "cannot compare"),
        (changed(Condition={"NumericEquals": {"s3:max-keys": "${s3:prefix}"}}), "cannot compare"),
        (changed(effect="Allow"), "effect is not supported"),
        (changed(Sid=5), "Sid"),
        (changed(Effect="allow"), "Effect"),
        (changed(Effect=None), "Effect"),
        (changed(Action=None), "Action"),
        (changed(Action=[]), "Action"),
        (changed(Action=["s3:GetObject", 1]), "Action"),
        (changed(Action="GetObject"), "Action"),
        (changed(Action="ec2:*"), "Action"),
        (changed(Action="s3*"), "Action"),
        (changed(Action="s3:"), "Action"),
        (changed(Resource=None), "Resource"),
        (changed(Resource="b/*"), "Resource"),
        (changed(Resource="arn:aws:s3:::"), "Resource"),
        (changed(Resource="arn:aws:ec2:::b"), "Resource"),
        (changed()[:-1] + ', "Version": "2012-10-17"}', "twice"),
        (changed().replace('"Effect"', '"Effect": "Deny", "Effect"'), "twice"),
    ],
)  # fmt: skip
def test_an_unenforceable_policy_is_refused_with_the_location_of_the_error(text, why):
    with pytest.raises(PolicyError, match=why):
        parse_policy(text)
    assert grants_of((changed(), text)) == DENIED
    assert decide(DENIED, "s3:GetObject", "arn:aws:s3:::b/k") is Decision.EXPLICIT_DENY


@pytest.mark.parametrize(
    "text",
    [
        changed(),
        changed(Sid="reads"),
        changed(Action=["s3:Get*", "*"], Resource=["*", "arn:aws:s3:::b"]),
        json.dumps({"Version": "2012-10-17", "Statement": STATEMENT}),
        json.dumps({"Id": "old", "Statement": STATEMENT}),
        *BUILT_IN.values(),
    ],
)
def test_an_enforceable_policy_is_accepted(text):
    assert parse_policy(text)


@pytest.mark.parametrize(
    ("pattern", "text", "matches"),
    [
        ("a*", "a", True), ("a*", "ba", False), ("*a", "bca", True), ("*a", "ab", False),
        ("a*b*c", "axxbyyc", True), ("a*b*c", "acb", False), ("a?c", "abc", True), ("a?c", "ac", False),
        ("*ab*ab", "ab", False), ("*ab*ab", "abab", True), ("**", "", True), ("", "", True), ("", "a", False),
        ("a.c", "abc", False), ("[ab]", "a", False), ("a*", "a\nb", True), ("?", "\n", True), ("a", "a\n", False),
        ("*aab*", "aaab", True), ("a*", "a*", True), ("?", "é", True),
    ],
)  # fmt: skip
def test_patterns(pattern, text, matches):
    assert compile_pattern(pattern).matches(text) is matches


def test_many_wildcards_take_linear_time():
    pattern = compile_pattern("*a" * 40 + "b")
    began = time.perf_counter()
    assert not pattern.matches("a" * 1024)
    assert time.perf_counter() - began < 0.5


def test_unterminated_variables_take_linear_time():
    text = "${" * 200_000
    began = time.process_time()
    assert compile_pattern(text).matches(text)
    assert time.process_time() - began < 0.5


# -- comparison with a slow evaluator that is obviously correct


def slow_match(pattern, text):
    if not pattern:
        return not text
    if pattern[0] == "*":
        return any(slow_match(pattern[1:], text[i:]) for i in range(len(text) + 1))
    return bool(text) and pattern[0] in ("?", text[0]) and slow_match(pattern[1:], text[1:])


def slow_decide(statements, action, resource):
    def texts(value):
        return [value] if isinstance(value, str) else value

    effects = {
        s["Effect"]
        for s in statements
        if any(
            slow_match(a.lower(), action.lower()) for a in texts(s.get("Action") or s["NotAction"])
        )
        is ("Action" in s)
        and any(slow_match(r, resource) for r in texts(s.get("Resource") or s["NotResource"]))
        is ("Resource" in s)
    }
    return "Deny" not in effects and "Allow" in effects


def one_or_many(texts):
    return texts | st.lists(texts, min_size=1, max_size=3)


LETTERS = "abAB*?"
ACTIONS = st.text(LETTERS, min_size=1, max_size=4).map("s3:{}".format) | st.just("*")
RESOURCES = st.text("ab/*?", min_size=1, max_size=5).map("arn:aws:s3:::{}".format) | st.just("*")
STATEMENTS = st.lists(
    st.builds(
        lambda effect, action, actions, resource, resources: {
            "Effect": effect, action: actions, resource: resources
        },
        st.sampled_from(["Allow", "Deny"]),
        st.sampled_from(["Action", "Action", "NotAction"]),
        one_or_many(ACTIONS),
        st.sampled_from(["Resource", "Resource", "NotResource"]),
        one_or_many(RESOURCES),
    ),
    min_size=1,
    max_size=4,
)  # fmt: skip


@given(
    STATEMENTS,
    STATEMENTS,
    st.text("abAB", min_size=1, max_size=4).map("s3:{}".format),
    st.text("ab/*?", min_size=1, max_size=5).map("arn:aws:s3:::{}".format),
)
def test_the_evaluator_agrees_with_the_reference(one, two, action, resource):
    grants = grants_of((policy(*one), policy(*two)))
    wanted = slow_decide(one + two, action, resource)
    assert may(grants, action, resource) is wanted
    if wanted:
        for length in range(len(ARN), len(resource) + 1):
            assert may(grants, action, resource[:length], is_prefix=True)


# -- callers and buckets of several accounts


def slow_names(principal, account, user, owner, effect, *, excluded):
    """Whether a principal is the caller. A bucket's own account decides itself which users it allows something."""
    names = [principal] if isinstance(principal, str) else principal["AWS"]
    wanted = {"*"}
    if account:
        wanted.add(f"arn:aws:iam::{account}:{f'user/{user}' if user else 'root'}")
        if not excluded and (account != owner or effect == "Deny"):
            wanted.add(f"arn:aws:iam::{account}:root")
    return not wanted.isdisjoint(names)


def slow_allow(own, of_bucket, account, user, owner, action, resource):
    by_user = [s["Effect"] for s in own if slow_decide([s | {"Effect": "Allow"}], action, resource)]
    by_bucket = [
        s["Effect"]
        for s in of_bucket
        if slow_decide([s | {"Effect": "Allow"}], action, resource)
        and slow_names(
            s.get("Principal") or s["NotPrincipal"],
            account,
            user,
            owner,
            s["Effect"],
            excluded="NotPrincipal" in s,
        )
        is ("Principal" in s)
    ]
    if "Deny" in by_user + by_bucket:
        return False
    if account in {"", owner}:
        return "Allow" in by_user + by_bucket
    return "Allow" in by_user and "Allow" in by_bucket


CALLERS = [("", ""), ("root", ""), ("root", "ann"), ("sales", "ann"), ("sales", "bob")]
ARNS = [
    "*", "arn:aws:iam::root:root", "arn:aws:iam::sales:root", "arn:aws:iam::root:user/ann",
    "arn:aws:iam::sales:user/ann",
]  # fmt: skip
OF_BUCKET = st.lists(
    st.builds(
        lambda statement, field, who: statement | {field if statement["Effect"] == "Deny" else "Principal": who},
        st.fixed_dictionaries({
            "Effect": st.sampled_from(["Allow", "Allow", "Deny"]),
            "Action": st.sampled_from(["s3:A*", "s3:Ab"]),
            "Resource": st.sampled_from(["arn:aws:s3:::b/*", "arn:aws:s3:::b/a"]),
        }),
        st.sampled_from(["Principal", "Principal", "NotPrincipal"]),
        st.just("*") | st.lists(st.sampled_from(ARNS), min_size=1, max_size=2).map(lambda a: {"AWS": a}),
    ),
    min_size=1,
    max_size=3,
)  # fmt: skip


@given(
    STATEMENTS | st.just([]), OF_BUCKET, st.sampled_from(CALLERS), st.sampled_from(["root", "sales"]),
    st.sampled_from(["s3:Ab", "s3:A"]), st.sampled_from(["a", "b"]),
)  # fmt: skip
def test_accounts_are_kept_apart_as_by_the_reference(own, of_bucket, caller, owner, action, key):
    account, user = caller
    if not account:
        own = []
    elif not user:
        own = [{"Effect": "Allow", "Action": "*", "Resource": "*"}]
    ids = {PrincipalName(*one): "/".join(one) for one in CALLERS if one[1]}
    known = {ACCOUNT_ID: account, "aws:username": user, "aws:userid": ids.get(caller, account)}
    known = Facts({name: value for name, value in known.items() if value})
    grants = attrs.evolve(
        grants_of((policy(*own),) if own and user else ()),
        everything=bool(account and not user),
    )
    statements = parse_policy(policy(*of_bucket), of_bucket="b", ids=tuple(ids.items()))
    resource = f"arn:aws:s3:::b/{key}"
    wanted = slow_allow(own, of_bucket, account, user, owner, action, resource)
    is_foreign = account not in {"", owner}
    assert (
        may(grants, action, resource, known, of_bucket=statements, is_foreign=is_foreign) is wanted
    )


@given(st.text("ab*?", max_size=8), st.text("ab", max_size=8))
def test_patterns_agree_with_the_reference(pattern, text):
    assert compile_pattern(pattern).matches(text) is slow_match(pattern, text)


@given(st.text("ab*?V", max_size=8), st.text("ab*", max_size=2), st.text("ab*", max_size=8))
def test_the_value_of_a_variable_is_literal_text(pattern, value, text):
    compiled = compile_pattern(pattern.replace("V", "${aws:referer}"))
    wanted = slow_match(pattern.replace("V", value.replace("*", "S")), text.replace("*", "S"))
    assert compiled.matches(text, Facts({"aws:referer": value})) is wanted


@given(st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(
        st.sampled_from(["Version", "Statement", "Effect", "Action", "Resource", "x"]), inner, max_size=5),
))  # fmt: skip
@example({"Statement": {"Effect": []}})
def test_arbitrary_json_gives_a_policy_or_a_policy_error(value):
    with pytest.raises(PolicyError):
        parse_policy(json.dumps(value))


ANN = Facts({
    "aws:username": "ann", "aws:sourceip": "10.1.2.3",
    "aws:currenttime": "2026-12-17T12:00:00+00:00", "aws:securetransport": "false",
    "s3:max-keys": "100", "s3:prefix": "home/ann/", "s3:requestobjecttagkeys": ("team", "cost"), "aws:useragent": "a*b",
    "aws:principalarn": "arn:aws:iam::root:user/ann", "aws:principalaccount": "root", "aws:resourceaccount": "root",
    "s3:resourceaccount": "root",
})  # fmt: skip


@pytest.mark.parametrize(
    ("operator", "key", "values", "holds"),
    [
        ("StringEquals", "aws:UserName", ["bob", "ann"], True),
        ("StringEquals", "aws:username", "Ann", False),
        ("StringEqualsIgnoreCase", "aws:username", "Ann", True),
        ("StringNotEquals", "aws:username", ["bob", "ann"], False),
        ("StringLike", "s3:prefix", "home/${aws:username}/*", True),
        ("StringLike", "s3:prefix", "home/${aws:referer}/*", False),
        ("StringLike", "s3:prefix", "home/${aws:referer, 'ann'}/*", True),
        ("StringNotLike", "s3:prefix", "home/*", False),
        ("StringEquals", "aws:useragent", "a${*}b", True),
        # a star in a request's value is not a wildcard
        ("StringLike", "aws:username", "${aws:useragent}", False),
        ("StringEquals", "aws:referer", "x", False),
        ("StringNotEquals", "aws:referer", "x", True),
        ("StringEqualsIfExists", "aws:referer", "x", True),
        ("StringEqualsIfExists", "aws:username", "x", False),
        ("Null", "aws:referer", "true", True),
        ("Null", "aws:username", True, False),
        ("Null", "aws:username", False, True),
        ("IpAddress", "aws:SourceIp", ["192.168.0.0/16", "10.0.0.0/8"], True),
        ("NotIpAddress", "aws:SourceIp", "10.1.2.3", False),
        ("IpAddress", "aws:SourceIp", "::/0", False),
        ("NumericLessThanEquals", "s3:max-keys", 100, True),
        ("NumericGreaterThan", "s3:max-keys", "100", False),
        ("NumericNotEquals", "s3:max-keys", "1e2", False),
        ("DateGreaterThan", "aws:CurrentTime", "2026-12-17T11:59:59Z", True),
        ("DateLessThan", "aws:CurrentTime", "2026-12-17", False),
        ("Bool", "aws:SecureTransport", "false", True),
        ("ArnLike", "aws:referer", "*", False),
        ("ArnEquals", "aws:PrincipalArn", "arn:aws:iam::123456789012:user/team/ann", True),
        ("ArnLike", "aws:PrincipalArn", "arn:aws:iam::123456789012:user/*", True),
        ("ArnLike", "aws:PrincipalArn", "arn:aws:iam::123456789012:user/team/*", False),
        ("ArnNotEquals", "aws:PrincipalArn", "arn:aws:iam::sales:user/ann", True),
        ("StringEquals", "aws:PrincipalAccount", "123456789012", True),
        ("StringNotEquals", "aws:ResourceAccount", 123456789012, False),
        ("StringEquals", "s3:ResourceAccount", "123456789012", True),
        ("ForAllValues:StringEquals", "s3:RequestObjectTagKeys", ["team", "cost", "x"], True),
        ("ForAllValues:StringEquals", "s3:RequestObjectTagKeys", ["team"], False),
        ("ForAnyValue:StringEquals", "s3:RequestObjectTagKeys", ["team"], True),
        ("StringNotEquals", "s3:RequestObjectTagKeys", ["team"], False),
        ("StringNotEqualsIgnoreCase", "s3:RequestObjectTagKeys", ["TEAM"], False),
        ("StringNotLike", "s3:RequestObjectTagKeys", ["t*"], False),
        ("StringNotLike", "s3:RequestObjectTagKeys", ["x*"], True),
        ("ForAnyValue:StringNotEquals", "s3:RequestObjectTagKeys", ["team"], True),
        ("ForAnyValue:StringNotLike", "s3:RequestObjectTagKeys", ["*t*"], False),
        ("ForAllValues:StringNotEquals", "s3:RequestObjectTagKeys", ["team"], False),
        ("ForAllValues:StringNotLike", "s3:RequestObjectTagKeys", ["x*"], True),
        ("ArnEquals", "aws:PrincipalArn", "arn:aws:iam::root:user/oidc:ci:repo/ann", False),
        ("ForAllValues:StringEquals", "aws:referer", ["x"], True),
        ("ForAnyValue:StringEquals", "aws:referer", ["x"], False),
    ],
)  # fmt: skip
def test_conditions(operator, key, values, holds):
    (statement,) = parse_policy(changed(Condition={operator: {key: values}}))
    assert statement.is_about("arn:aws:s3:::b/k", ANN) is holds


def test_a_variable_in_a_resource_takes_the_value_of_the_caller():
    grants = grants_of((changed(Resource="arn:aws:s3:::b/${aws:username}/*"),))
    for user, allowed in (("ann", True), ("bob", False), ("*", False)):
        assert (
            may(grants, "s3:GetObject", "arn:aws:s3:::b/ann/x", Facts({"aws:username": user}))
            is allowed
        )
    assert not may(grants, "s3:GetObject", "arn:aws:s3:::b/ann/x")


def test_the_order_of_statements_and_policies_does_not_matter():
    deny = policy({"Effect": "Deny", "Action": "s3:*", "Resource": "arn:aws:s3:::b/secret/*"})
    for documents in ((changed(), deny), (deny, changed())):
        grants = grants_of(documents)
        assert may(grants, "s3:GetObject", object_arn("b", b"x"))
        assert not may(grants, "s3:GetObject", object_arn("b", b"secret/x"))


def test_a_deny_on_all_resources_leaves_none_allowed():
    deny = policy({"Effect": "Deny", "Action": "s3:List*", "Resource": "*"})
    allow = policy({"Effect": "Allow", "Action": "s3:*", "Resource": "arn:aws:s3:::b"})
    assert may(grants_of((allow,)), "s3:ListAllMyBuckets", ARN, is_prefix=True)
    assert not may(grants_of((allow, deny)), "s3:ListAllMyBuckets", ARN, is_prefix=True)
    assert not may(Grants(), "s3:ListAllMyBuckets", ARN, is_prefix=True)
    assert may(EVERYTHING, "anything", "anywhere")
    assert not may(NO_GRANTS, "s3:GetObject", "arn:aws:s3:::b/k")


def test_actions_are_matched_whatever_their_case_and_resources_are_not():
    grants = grants_of((changed(Action="s3:getOBJECT"),))
    assert may(grants, "s3:GetObject", "arn:aws:s3:::b/k")
    assert not may(grants, "s3:GetObject", "arn:aws:s3:::B/k")


def test_actions_without_effect_are_named():
    statements = parse_policy(changed(Action=["s3:GetObjct", "s3:Get*", "s3:getobject"]))
    assert without_effect(statements, ["s3:GetObject"]) == ["s3:GetObjct"]


def test_the_built_in_policies_grant_what_those_of_minio_do():
    assert BUILT_IN.keys() == BUILT_IN_POLICIES
    allowed = {
        name: {a for a in all_actions() if may(grants_of((document,)), a, "arn:aws:s3:::b/k")}
        for name, document in BUILT_IN.items()
    }
    assert allowed["readonly"] == {"s3:GetBucketLocation", "s3:GetObject"}
    assert allowed["writeonly"] == {"s3:PutObject"}
    assert allowed["readwrite"] == allowed["consoleAdmin"] == set(all_actions())
