"""The most expensive configuration that a tenant can store costs a request little time."""

import time
from functools import partial

import pytest

from ext.identity.ldap.searches import MAX_LDAP_GROUPS
from s3.authorization.validation import validate_limit_policy
from s3.buckets.cors import cors_headers, parse_cors
from s3.buckets.lifecycle import StoredVersion, expiry, parse_lifecycle
from s3.errors import S3Error
from s3.policies.conditions import PolicyError
from s3.policies.decision import Question, evaluate
from s3.policies.language import Grants, Statements, parse_policy
from tests.s3.policies.statements import Facts, policy

LIMIT_SECONDS = 0.25  # of CPU; the cases take a tenth of that, and took seconds without the limits
LONG = 16_000


def cpu_seconds(work):
    began = time.process_time()
    work()
    return time.process_time() - began


def statements_with(operator, values):
    text = policy({
        "Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*",
        "Condition": {operator: {"aws:UserAgent": values}},
    })  # fmt: skip
    if len(text) > 20 * 1024:
        raise PolicyError("too long")
    return parse_policy(text, of_bucket="b")


@pytest.mark.parametrize(
    ("operator", "value"),
    [
        ("StringLike", "*b*"),
        ("StringLike", "*" + "a" * 90 + "ba*"),
        ("StringLike", "*a?b*"),
        ("StringLike", "*a?a?a?a?a?a?a?b*"),
        ("StringLike", "*a" * 50 + "*b*"),
        ("StringLike", "*${aws:Referer}ba*"),
        ("StringLike", "*${aws:Referer}?b*"),
        ("StringLike", "${aws:Referer}" * 140),
        ("StringEqualsIgnoreCase", "${aws:UserAgent}b"),
        ("StringEqualsIgnoreCase", "b"),
        ("NumericEquals", "1"),
    ],
)
def test_a_policy_is_refused_before_it_becomes_expensive(operator, value):
    count, statements = 1, ()
    with pytest.raises(PolicyError, match="too"):  # noqa: PT012
        while True:
            statements = statements_with(operator, [value] * count)
            count *= 2
    for referer in ("a" * 90, "a" * (LONG // 2)):
        facts = Facts({"aws:useragent": "a" * LONG, "aws:referer": referer})
        question = Question("s3:GetObject", "arn:aws:s3:::b/k", facts)
        decide = partial(evaluate, question, Grants(), Statements(statements), is_foreign=False)
        assert cpu_seconds(decide) < LIMIT_SECONDS


@pytest.mark.parametrize("is_one_condition", [True, False])
@pytest.mark.parametrize(
    ("operator", "value"),
    [
        ("StringLike", "*#"),
        ("StringLike", "*a" * 20 + "*#*"),
        ("StringEquals", "${aws:username}"),
        ("StringEquals", "c=b"),
        ("StringEqualsIgnoreCase", "c=b"),
        ("BinaryEquals", "b"),
        ("IpAddress", "::1"),
    ],
)
def test_a_policy_is_cheap_for_a_person_in_many_groups(operator, value, is_one_condition):
    def rule(values):
        return {
            "Effect": "Allow",
            "Action": "*",
            "Resource": "*",
            "Condition": {operator: {"ldap:groups": values}},
        }

    groups = [f"cn={'a' * 60}{number}" for number in range(MAX_LDAP_GROUPS)]
    question = Question("s3:GetObject", "*", {"ldap:groups": groups, "aws:username": ["ann"]})
    count, statements = 1, ()
    with pytest.raises(PolicyError, match="too expensive"):  # noqa: PT012
        while True:
            text = policy(*([rule([value] * count)] if is_one_condition else [rule(value)] * count))
            validate_limit_policy(text, ())
            count, statements = count * 2, parse_policy(text)
    assert statements
    decide = partial(evaluate, question, Grants(statements), Statements(), is_foreign=False)
    assert cpu_seconds(decide) < LIMIT_SECONDS


def cors_rules(headers):
    names = "".join(f"<AllowedHeader>{name}</AllowedHeader>" for name in headers)
    rule = f"<AllowedOrigin>*</AllowedOrigin><AllowedMethod>GET</AllowedMethod>{names}"
    return parse_cors(
        f"<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>".encode()
    )


def test_a_preflight_request_is_not_the_product_of_two_long_lists():
    with pytest.raises(S3Error, match="InvalidRequest"):
        cors_rules([f"x{number}-*" for number in range(101)])
    rules = cors_rules([*(f"y{n}" for n in range(1500)), *(f"x{n}-*" for n in range(100))])
    assert cors_headers(rules, "https://a", "GET", ["x99-a", "y1499"] * 50)
    assert not cors_headers(rules, "https://a", "GET", ["x99-a", "z"])
    for count in (100, 4000):
        names = ["x99-a"] * count
        seconds = cpu_seconds(lambda names=names: cors_headers(rules, "https://a", "GET", names))
        assert seconds < LIMIT_SECONDS / 5


def test_the_longest_lifecycle_configuration_is_cheap_for_each_object():
    tags = {f"k{number}": "v" for number in range(10)}
    written = "".join(f"<Tag><Key>{key}</Key><Value>v</Value></Tag>" for key in tags)
    rule = (
        f"<Rule><Status>Enabled</Status><Filter><And>{written}</And></Filter>"
        "<Expiration><Days>1</Days></Expiration></Rule>"
    )
    rules = parse_lifecycle(f"<LifecycleConfiguration>{rule}</LifecycleConfiguration>".encode())
    version = StoredVersion(modified=0, size=1, tags=tags, is_marker=False)
    assert cpu_seconds(lambda: expiry(rules * 1000, "k", version)) < LIMIT_SECONDS / 5
    with pytest.raises(S3Error, match="MalformedXML"):
        parse_lifecycle(
            f"<LifecycleConfiguration>{'<Rule/>' * 1001}</LifecycleConfiguration>".encode()
        )
