"""A declaration means what its author wrote, or is refused with the field or the line."""

import json
import re

import pytest
from hypothesis import given, strategies

from cli.declared.bucket_settings import BUCKET_SETTINGS
from cli.declared.buckets import _wanted_settings
from cli.declared.files import read_declaration
from cli.declared.model import Declaration
from cli.declared.yaml_text import format_yaml, parse_yaml
from cluster.base.errors import ConfigError

RULE = "buckets:\n bkt:\n  lifecycle:\n  - Status: Enabled\n    Expiration: {Days: 1}\n    "
EMOJI = "\N{WASTEBASKET} bin/"


@pytest.fixture
def read(tmp_path):
    def read_text(text, name="store.yaml", encoding="utf-8"):
        (tmp_path / name).write_bytes(text.encode(encoding))
        return read_declaration(tmp_path / name)

    return read_text


def settings_of(declaration):
    return _wanted_settings("bkt", declaration.buckets["bkt"])


def bomb(level_form):
    levels = [f"a{n + 1}: &a{n + 1} " + level_form % ", ".join([f"*a{n}"] * 10) for n in range(9)]
    return "\n".join(["a0: &a0 {x: x}", *levels])


@pytest.mark.parametrize(
    "text",
    [
        "010",
        "0x1f",
        "2024_01",
        "12:30",
        "1.10",
        "1e3",
        "no",
        "2024-01-01",
        "True",
        "true",
        "7",
        "=",
    ],
)
def test_a_text_stays_as_it_is_written(text, read):
    declared = read(f"{RULE}Prefix: {text}\n  tags:\n   {text}: {text}")
    assert settings_of(declared)["lifecycle"][0]["Prefix"] == text
    assert settings_of(declared)["tags"] == {text: text}


def test_true_is_a_boolean_only_where_one_is_meant(read):
    declared = read("users: {1001: {disabled: True}}\npolicies: {p: {A: True, B: true, C: 5}}")
    assert declared.users["1001"].disabled is True
    assert declared.policies == {"p": {"A": "True", "B": True, "C": 5}}


def test_null_removes_and_an_entry_may_be_empty(read):
    buckets = read("buckets:\n one:\n two: &two {policy: null}\n three: {<<: *two}").buckets
    assert (buckets["one"], buckets["two"].policy, buckets["three"].policy) == (None, None, None)


@pytest.mark.parametrize("name", ["store.json", "store.yaml"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_json_is_read_as_json(read, name, encoding):
    text = json.dumps({"buckets": {"bkt": {"tags": {"bin": EMOJI}}}}, indent="\t")
    assert read(text.replace("\n", "\r\n"), name, encoding).buckets["bkt"].tags == {"bin": EMOJI}


def test_yaml_joins_the_escapes_of_json(read):
    declared = read(f"{RULE}Prefix: {json.dumps(EMOJI)}")
    assert settings_of(declared)["lifecycle"][0]["Prefix"] == EMOJI


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (f"{RULE}Filter:\n     Prefix: #recycle/", "bkt.lifecycle[0].Filter.Prefix` has no value"),
        (f"{RULE}Filter:", "lifecycle[0].Filter` has no value"),
        (f"{RULE}Prefix: ~", "Prefix` cannot be null"),
        (f"{RULE}Prefix: []", "Prefix takes one value"),
        (f"{RULE}Filter: {{Tag: []}}", "Tag is an empty list"),
        (f"{RULE}Filter: {{Tags: []}}", "Tags is an empty list"),
        (f"{RULE}Tags: []", "Tags is an empty list"),
        (f"{RULE}Filter: {{And: {{Tags: []}}}}", "Tags is an empty list"),
        (f"{RULE}Filter: {{And: {{Prefix: '', Tags: []}}}}", "Tags is an empty list"),
        (f"{RULE}Filter: {{Prefixes: []}}", "Prefixes is an empty list"),
        (f"{RULE}Filter: {{Transitions: []}}", "Transitions is an empty list"),
        (f"{RULE}Filter: ''", "Filter takes fields"),
        (f"{RULE}Prefix: >-\n", "Prefix` has no value"),
        (f"{RULE}Prefix: |+\n\n", "Prefix` has no value"),
        (f"{RULE}Prefix: !!str #recycle/", "Prefix` has no value"),
        ("buckets: {bkt: {cors: [{AllowedOrigins: a}]}}", "AllowedOrigins takes a list"),
        ("users: {ann: }\n---\n", "line 2: expected a single document"),
        ("users:\n# ann:", "`$.users` has no value: give one, or leave"),
        ("users: {ann: {keys: {key: {expires: 2030-06-30}}}}", "`$.users.ann.keys.key.expires`"),
        ("ldap: {users: {cn=ann: {disabled: 1}}}", "`$.ldap.users.cn=ann.disabled`"),
        (f"{RULE}Prefix: {{}}", "Prefix takes one value"),
        (
            f"{RULE}Prefix: \u201clogs/\u201d",
            "line 6: '\\u201clogs/\\u201d' has typographic quotes",
        ),
        (f"{RULE}Prefix: logs/\xa0", "NO-BREAK SPACE"),
        (f'{RULE}Prefix: "\\ud83d"', "`Prefix` has '\\ud83d'"),
        (f"{RULE}The Prefix: a", "'The Prefix' is not the name of a field"),
        (f"{RULE}Filter: {{Prefix: a, ObjectSizeLessThan: 1}}", "needs an And"),
        (f"{RULE}ID: old".replace("Enabled", "enabled"), "Status of old must be Enabled"),
        ("buckets:\n bkt:\n  policy:", "bkt.policy` has no value"),
        ("users: {ann: {keys: {key: {expires: }}}}", "keys.key.expires` has no value"),
        ("policies: {p: {Statement: [{Condition: }]}}", "Statement[0].Condition` has no value"),
        ('{"buckets": {"bkt": {"cors": [{"ID": null}]}}}', "cors[0].ID` cannot be null"),
        ('{"buckets": {"bkt": {"tags": {"a": "\\ud83d"}}}}', "tags.a` has '\\ud83d'"),
        ('{"users": {}, "users": {}}', "'users' is given twice"),
        ("users: {1: , '1': }", "1 is declared twice"),
        ("users:\n ann:\xa0\n  disabled: true", "Line 2 has the character U+00A0"),
        ("users: !!set {ann}", "2002:set"),
        ("buckets: {bkt: {cors: [&rule {AllowedOrigins: *rule}]}}", "inside its own anchor"),
        pytest.param(bomb("[%s]"), "too many values", id="aliases"),
        pytest.param(bomb("{<<: [%s]}"), "too many values", id="merges"),
        pytest.param(f"a: &a {'x' * 20_000}\nb: [{'*a, ' * 1000}]", "too many", id="long aliases"),
        pytest.param("users: " + "[" * 100, "levels deep", id="deep YAML"),
        pytest.param("[" * 100 + "]" * 100, "levels deep", id="deep JSON"),
        pytest.param("[" * 100_000, "nested too deeply", id="very deep JSON"),
        pytest.param("#" * (9 << 20), "larger than the limit", id="huge"),
    ],
)
def test_what_would_be_misread_is_refused(read, text, message):
    with pytest.raises(ConfigError, match=re.escape(message)):
        settings_of(read(text))


@pytest.mark.parametrize(
    "form",
    [
        f"{RULE}Filter: {{And: {{Prefix: a, ObjectSizeLessThan: 9%s}}}}|, Tags: []",
        f"{RULE}Prefix: a%s|\n    Transitions: []",
        "buckets: {bkt: {website: {IndexDocument: {Suffix: a}%s}}}|, RoutingRules: []",
        "buckets: {bkt: {cors: [{AllowedOrigins: [a], AllowedMethods: [GET]%s}]}}|, ExposeHeaders: []",
    ],
)
def test_an_empty_list_that_leaves_a_rule_limited_is_accepted(read, form):
    text, empty_list = form.split("|")
    assert settings_of(read(text % empty_list)) == settings_of(read(text % ""))


@pytest.mark.parametrize(("number", "compared_as"), [("1.2", "1.2"), ("1.10", "1.1")])
def test_an_exported_fraction_is_no_change(read, number, compared_as):
    stored = BUCKET_SETTINGS["policy"].parse(f'{{"s3:TlsVersion": {number}}}'.encode())
    exported = format_yaml({"buckets": {"bkt": {"policy": stored}}})
    assert settings_of(read(exported))["policy"] == stored == {"s3:TlsVersion": compared_as}


def test_a_policy_with_half_a_surrogate_pair_can_be_exported(read):
    policy = {"Id": "\ud800"}  # any owner of a bucket can store this
    assert read(format_yaml(Declaration(policies={"odd": policy}))).policies == {"odd": policy}


@pytest.mark.long
@given(strategies.text() | strategies.text("\u201c\u201d\xa0\x85\u2028\ufeff\n a<"))
def test_every_exported_text_is_read_back(text):
    assert parse_yaml(format_yaml({text: text}).encode()) == {text: text}
