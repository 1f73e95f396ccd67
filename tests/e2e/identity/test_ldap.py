"""LDAP sign-ins and the synchronization of access with the directory, with a real node and a real slapd."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime

import pytest

from cli.migrate.minio.export import ExportedKey, IamExport
from cli.migrate.minio.ldap import look_up_entries
from cluster.admin.api import iam, ldap, roles, sessions
from cluster.admin.api.base import AdminError
from ext.identity.attempts import ADDRESS_BURST, NAME_BURST
from tests.support.e2e.callers import CONSOLE, change, connect, signed_in
from tests.support.e2e.cluster import free_port
from tests.support.identity.clients import allowing, aws_client, policy_of, trusting
from tests.support.identity.directory import ask_sts, assume, connected_node, may_write
from tests.support.identity.slapd import (
    GROUPS,
    PEOPLE,
    READER,
    READER_PASSWORD,
    SUFFIX,
    group_dn,
    password_of,
    person_dn,
)
from tests.support.metrics.scraping import LDAP_FAMILIES, Scraper, becomes, rises
from tests.support.waiting import block_until, read_complete_lines

pytestmark = pytest.mark.e2e
DENY_ALL = allowing("s3:*", Effect="Deny")


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    root = tmp_path_factory.mktemp("ldap")
    with connected_node(root, "--workers", "2") as world:
        world.send(iam.SetPolicy("deny", DENY_ALL))
        yield world


@pytest.fixture
def world(shared):
    yield shared
    shared.send(ldap.RemoveLdap(force=True))
    assert shared.connect() is None


def refusal(world, request):
    with pytest.raises(AdminError) as caught:
        world.send(request)
    return caught.value.status, str(caught.value)


def is_refused(world, name, password=None, **more):
    answer = ask_sts(world.node, name, password, **more)
    return (answer["status"], answer.get("Code")) == (400, "InvalidParameterValue")


def test_nested_groups_give_policies_and_fill_their_variables(world):
    node, slapd = world.node, world.slapd
    team = slapd.add_group("Team", slapd.add_person("Ann"))
    department = slapd.add_group("department", team)
    slapd.change(team, member=[person_dn("Ann"), team, department])  # two cycles
    assert "no policy is attached to uid=ann," in ask_sts(node, "Ann")["Message"]
    assert world.send(ldap.ListLdapUsers()) == []

    in_team = {"ForAnyValue:StringEquals": {"ldap:groups": f"CN=TEAM, {GROUPS}"}}
    home = allowing("s3:*", "arn:aws:s3:::data/${ldap:username}/*", Condition=in_team)
    world.send(iam.SetPolicy("home", home))
    world.send(ldap.SetLdapGroup("CN = Depart\\6dent , OU=Groups,DC=Example,DC=com", ("home",)))
    session = assume(node, " aNN", password_of("Ann"), DurationSeconds="31536000")
    assert [may_write(node, session, key) for key in ("Ann/1", "aNN/1", "bob/1")] == [True, False, False]  # fmt: skip
    caller = aws_client("sts", node, *session).get_caller_identity()
    assert caller["Arn"] == "arn:aws:iam::root:user/ldap:ann"
    assert not may_write(node, assume(node, "Ann", Policy=allowing("s3:Get*")), "Ann/1")
    assert "cn=department" in refusal(world, iam.RemovePolicy("home"))[1]

    world.send(ldap.SetLdapGroup(team, ("deny",)))
    assert not may_write(node, session, "Ann/1")
    world.send(ldap.SetLdapGroup(team))
    assert may_write(node, session, "Ann/1")
    world.connect(nested_groups=False)
    world.sync()
    assert not may_write(node, session, "Ann/1")


def test_no_name_changes_the_filter_and_no_empty_password_binds(world):
    world.add_writer("bob")
    injections = ("*", "b*", "bob)(uid=*", "*)(|(uid=bob", "\\62ob", "bob\0", "%s")
    for name in (*injections, person_dn("bob"), " ", "x" * 300):
        assert is_refused(world, name, password_of("bob")), name
    binds = world.slapd.log().count(f'BIND dn="{person_dn("bob")}"')
    assert ask_sts(world.node, "bob", "")["Code"] == "MissingParameter"
    assert is_refused(world, "bob", "\0")
    form = {"user": "bob", "password": "", "is_ldap": True}
    assert connect(world.node, headers=CONSOLE).post("/session", json=form).status_code == 401
    assert world.slapd.log().count(f'BIND dn="{person_dn("bob")}"') == binds
    assert ask_sts(world.node, "bob", "x")["Message"] == ask_sts(world.node, "nobody")["Message"]

    odd = "Zoë (*) \\ %d=,"
    world.add_writer(odd, f"cn=Doe\\, Zoë (*)\\5c,{PEOPLE}", cn="Doe, Zoë (*)\\")
    assert may_write(world.node, assume(world.node, odd))
    assert [*world.sync().values()] == ["active"]


def test_a_person_who_leaves_loses_access_and_a_namesake_inherits_nothing(world):
    node, dn = world.node, world.add_writer("carl")
    console = signed_in(node, user="carl", password=password_of("carl"), is_ldap=True)
    key, session = [*change(console, "/own/key/create").values()], assume(node, "carl")
    world.send(iam.AttachPolicy("ldap:carl", "consoleAdmin"))
    assert "admin:ChangeOwnPassword" not in console.get("/caller").json()["actions"]
    assert refusal(world, iam.SetPassword("ldap:carl", "a local password"))[0] == 400
    assert (may_write(node, key), may_write(node, session)) == (True, True)

    world.slapd.delete(dn)
    world.slapd.add_person("carl")
    successor = signed_in(node, user="carl", password=password_of("carl"), is_ldap=True)
    assert successor.get("/caller").json()["user"].startswith("ldap:carl+")
    assert (successor.get("/own/keys").json(), successor.get("/users").status_code) == ([], 403)
    world.connect(sync_seconds=1)
    block_until(lambda: not may_write(node, key))
    assert (may_write(node, session), console.get("/caller").status_code) == (False, 401)

    def records():
        return [json.loads(line) for line in read_complete_lines(world.audit)]

    block_until(lambda: any('"left"' in one.get("request", "") for one in records()))
    seen = {(one.get("action"), one.get("caller")) for one in records()}
    assert ("admin:UpdateLdapUser", "directory:ldap") in seen
    assert ("admin:AuthenticateLdapUser", "anonymous:ldap/carl") in seen
    for secret in ("pass word", "pass+word", READER_PASSWORD):
        assert secret not in world.audit.read_text() + node.log.read_text()


@pytest.mark.long
def test_policies_and_keys_follow_a_renamed_person_or_group_but_not_its_old_name(world):
    node, slapd = world.node, world.slapd
    staff = slapd.add_group("staff", slapd.add_person("dora"))
    world.send(ldap.SetLdapGroup(staff, ("readwrite",)))
    key = world.new_key("dora")
    slapd.add(f"ou=sales,{PEOPLE}", "organizationalUnit")
    slapd.rename(person_dn("dora"), "uid=dolly", f"ou=sales,{PEOPLE}")
    slapd.change(staff, member=[f"uid=dolly,ou=sales,{PEOPLE}"])
    slapd.rename(staff, "cn=crew")
    slapd.add_group("staff", slapd.add_person("eve"))
    assert is_refused(world, "eve")
    assert world.sync() == {"ldap:dora": "active"}
    assert may_write(node, key)
    assert may_write(node, assume(node, "dolly", password_of("dora")))
    assert [one.username for one in world.send(ldap.ListLdapUsers())] == ["dolly"]
    assert [one.group for one in world.send(ldap.GetLdap()).groups] == [group_dn("crew")]

    slapd.delete(group_dn("crew"))
    slapd.add_group("crew", person_dn("eve"))
    world.sync()
    assert world.send(ldap.GetLdap()).groups[0].is_missing
    assert is_refused(world, "eve")
    assert not may_write(node, key)
    world.send(ldap.SetLdapGroup(group_dn("crew"), ("readwrite",)))
    assert [one.is_missing for one in world.send(ldap.GetLdap()).groups] == [False]

    slapd.rename(f"uid=dolly,ou=sales,{PEOPLE}", "uid=dolly", SUFFIX)
    assert world.sync() == {"ldap:dora": "left"}


def test_a_person_who_takes_the_name_of_another_loses_access_and_not_the_other(world):
    world.connect(user_filter="(|(mail=%s@example.com)(uid=%s))")
    world.add_writer("fay", mail="boss@example.com")
    thief = world.add_writer("gus", mail="gus@example.com")
    world.new_key("fay"), world.new_key("gus")
    world.slapd.change(thief, mail=["BOSS@example.com"])
    assert is_refused(world, "gus")
    assert is_refused(world, "boss", password_of("gus"))
    assert world.sync() == {"ldap:boss": "active", "ldap:gus": "unresolved"}


@pytest.mark.parametrize(("id_attribute", "name"), [("", "amy"), ("dn", "abe")])
def test_a_look_alike_name_gets_no_access_of_another_entry(world, tmp_path, id_attribute, name):
    node, slapd, alike = world.node, world.slapd, f"\u1d43{name[1:]}"
    world.connect(id_attribute=id_attribute)
    real, thief = world.add_writer(name), world.add_writer(f"not-{name}")
    key = world.new_key(f"not-{name}")
    slapd.rename(thief, f"uid={alike}")
    assert "ambiguous" in ask_sts(node, alike, password_of(f"not-{name}"))["Message"]
    world.sync()

    def apply(dn, policy):
        (file := tmp_path / "store.yaml").write_text(
            json.dumps({"ldap": {"users": {dn: {"policies": [policy]}}}})
        )
        return node.storectl("apply", str(file)).returncode

    assert apply(person_dn(alike), "deny") != 0
    assert apply(real, "consoleAdmin") == 0
    assert apply(person_dn(alike), "deny") != 0
    users = world.send(ldap.ListLdapUsers())
    assert [one.user for one in users if "consoleAdmin" in one.policies] == [f"ldap:{name}"]
    assert (may_write(node, key), may_write(node, assume(node, name))) == (False, True)

    for parent, migrated in (real, {real}), (person_dn(alike), set()):
        export = IamExport(
            {}, svcaccts={"key": ExportedKey(parent, "-", "on", {"ldapUser": parent})}
        )
        assert look_up_entries(node.state, export).people == migrated

    group = slapd.add_group(alike, real)
    assert "can be mistaken" in refusal(world, ldap.SetLdapGroup(group, ("readwrite",)))[1]
    assert world.sync()[f"ldap:{name}"] == "unresolved"


def test_ordinary_names_of_other_languages_are_not_mistaken_for_look_alikes(world):
    for number, name in enumerate(["İpek", "ΝΙΚΟΣ", "Jörg  Strauß", "営業\uff08東京\uff09"]):
        world.add_writer(f"person{number}", f"cn={name},{PEOPLE}", cn=name)
        assert may_write(world.node, assume(world.node, f"person{number}"))


def test_a_session_that_a_new_password_cannot_end_lasts_twelve_hours(world):
    def hours_of(name):
        expiry = ask_sts(world.node, name, DurationSeconds="360000")["Expiration"]
        return round((datetime.fromisoformat(expiry).timestamp() - time.time()) / 3600)

    world.add_writer("timed", pwdLastSet="134000000000000000")
    world.add_writer("untimed")
    assert (hours_of("timed"), hours_of("untimed")) == (100, 12)
    assert "for 1 of its people" in world.node.storectl("ldap", "show").stderr
    world.send(iam.SetPolicy("no-sts", allowing("sts:*", Effect="Deny")))
    world.send(iam.AttachPolicy("ldap:timed", "no-sts"))
    assert ask_sts(world.node, "timed")["Code"] == "AccessDenied"


def test_a_person_who_leaves_the_trusted_group_loses_the_role(world):
    group = world.slapd.add_group("on-call", world.slapd.add_person("responder"))
    key, in_group = world.new_key("responder"), {"ForAnyValue:StringEquals": {"ldap:groups": group}}
    trust = policy_of(trusting("root:user/ldap:responder", Condition=in_group))
    world.send(roles.AddRole("repair", trust))
    world.send(roles.AttachRolePolicy("repair", "readwrite"))
    sts = aws_client("sts", world.node, *key)
    given = sts.assume_role(RoleArn="arn:aws:iam::root:role/repair", RoleSessionName="job")[
        "Credentials"
    ]
    session = given["AccessKeyId"], given["SecretAccessKey"], given["SessionToken"]
    assert may_write(world.node, session)
    world.slapd.change(group, member=[READER])
    world.sync()
    assert not may_write(world.node, session)


def test_a_group_that_is_created_again_keeps_its_deny_and_no_allow(world):
    slapd = world.slapd
    member = world.add_writer("vera")
    key = world.new_key("vera")
    statements = [
        {"Effect": "Deny", "Action": "s3:*", "Resource": "arn:aws:s3:::data/closed"},
        {"Effect": "Allow", "Action": "s3:*", "Resource": "*"},
    ]
    world.send(iam.SetPolicy("limited", policy_of(*statements)))
    world.send(ldap.SetLdapGroup(slapd.add_group("limited", member), ("limited",)))
    slapd.delete(group_dn("limited"))
    slapd.add_group("limited", member, slapd.add_person("walt"))
    assert not may_write(world.node, assume(world.node, "vera"), "closed")
    world.sync()
    assert [may_write(world.node, key, name) for name in ("open", "closed")] == [True, False]
    assert is_refused(world, "walt")


@pytest.mark.parametrize(
    ("name", "hidden"), [("xena", "accountExpires"), ("yuri", "userAccountControl")]
)
def test_an_account_of_active_directory_that_hides_its_state_has_no_access(world, name, hidden):
    state = {"userAccountControl": ["512"], "accountExpires": ["0"]}
    dn = world.add_writer(name, sAMAccountName=name, objectGUID=name.encode(), **state)
    key = world.new_key(name)
    world.slapd.change(dn, **{hidden: []})
    assert world.sync() == {f"ldap:{name}": "unresolved"}
    assert (may_write(world.node, key), ask_sts(world.node, name)["status"]) == (False, 400)
    world.slapd.change(dn, **state)
    world.sync()
    assert may_write(world.node, key)


def test_a_group_that_cannot_be_looked_up_is_reported_and_blocks_no_other(world):
    slapd, deep = world.slapd, GROUPS
    world.connect()
    member = slapd.add_person("ulla")
    buried, gone = (slapd.add_group(name, member) for name in ("buried", "gone"))
    for group in (buried, gone):
        world.send(ldap.SetLdapGroup(group, ("readwrite",)))
    for letter in "uvwxyz":
        deep = f"ou={letter * 200},{deep}"
        slapd.add(deep, "organizationalUnit")
    slapd.rename(buried, "cn=buried", deep)
    slapd.delete(gone)
    with pytest.raises(AdminError, match="group cn=buried"):
        world.sync()
    assert [one.is_missing for one in world.send(ldap.GetLdap()).groups] == [False, True]


def test_nobody_escapes_the_synchronization_through_a_name_that_cannot_be_used(world):
    slapd, deep = world.slapd, GROUPS
    world.connect(user_filter="(mail=%s)")
    padded = world.add_writer("quinn", mail="quinn")
    buried = world.add_writer("rex", mail="rex")
    keys = [world.new_key("quinn"), world.new_key("rex")]
    slapd.change(padded, mail=["quinn" + " " * 300])
    for letter in "abcdef":
        deep = f"ou={letter * 200},{deep}"
        slapd.add(deep, "organizationalUnit")
    slapd.add(f"cn=deep,{deep}", "groupOfNames", member=[buried])
    assert world.sync() == {"ldap:quinn": "unresolved", "ldap:rex": "unresolved"}
    assert not any(may_write(world.node, key) for key in keys)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "disabled"),
    [("hal", {"userAccountControl": ["514"]}), ("ida", {"accountExpires": ["130000000000000000"]})],
)
def test_a_disabled_account_of_active_directory_has_no_access(world, name, disabled):
    node, slapd = world.node, world.slapd
    enabled = {"userAccountControl": ["512"], "accountExpires": [str(2**63 - 1)]}
    guid = b"\0*(\\\xff " + name.encode()
    world.connect(id_attribute="objectGUID")
    dn = slapd.add_person(name, objectGUID=guid, pwdLastSet="134000000000000000", **enabled)
    group = slapd.add_group(name, dn, objectGUID=guid[::-1])
    world.send(ldap.SetLdapGroup(group, ("readwrite",)))
    key, session = world.new_key(name), assume(node, name)
    slapd.change(dn, **disabled)
    assert is_refused(world, name)
    assert world.sync() == {f"ldap:{name}": "disabled"}
    assert (may_write(node, key), may_write(node, session)) == (False, False)

    slapd.change(dn, uid=[name, "alias"], **enabled)
    world.sync()
    assert (may_write(node, key), may_write(node, session)) == (True, False)
    session = assume(node, name)
    slapd.change(dn, pwdLastSet=["134000000000000001"], uid=[name])
    world.sync()
    assert (may_write(node, key), may_write(node, session)) == (True, False)
    world.send(iam.DisableUser(f"ldap:{name}"))
    assert is_refused(world, name)
    assert refusal(world, ldap.SetLdap(slapd.settings(), READER_PASSWORD))[0] == 400


def test_a_reset_that_asks_for_a_new_password_ends_the_sessions(world):
    node, slapd = world.node, world.slapd
    dn = world.add_writer("zed", pwdLastSet="134000000000000000")
    for later in "134000000000000001", "134000000000000002":
        session = assume(node, "zed")
        slapd.change(dn, pwdLastSet=["0"])
        world.sync()
        assert not may_write(node, session)
        assert world.send(ldap.SyncLdap()).changed == 0
        slapd.change(dn, pwdLastSet=[later])


@pytest.mark.long
def test_an_incomplete_response_of_the_directory_removes_no_user(world):
    node, slapd = world.node, world.slapd
    world.add_writer("jan")
    key, session = world.new_key("jan"), assume(node, "jan")

    def check(problem):
        status, text = refusal(world, ldap.SyncLdap())
        assert (status, problem in text) == (503, True), text
        assert problem in world.send(ldap.GetLdap()).problem
        answer = ask_sts(node, "jan", address="127.0.0.9")
        assert (answer["status"], "127.0" in answer["Message"]) == (503, False)
        assert (may_write(node, key), may_write(node, session)) == (True, True)

    slapd.stop()
    try:
        check("refused")
    finally:
        slapd.start()
    world.send(ldap.SetLdap(slapd.settings(), "wrong"))
    check(f"refuses the password of {READER}")
    world.send(ldap.SetLdap(slapd.settings(bind_dn="")))  # it may read nothing
    check("insufficientAccessRights")
    for bases in ("user_bases", "group_bases"):
        assert "does not exist" in world.connect(**{bases: (f"ou=typo,{SUFFIX}",)})
        check("noSuchObject")
    world.connect(user_filter="(&(uid=%s)(o=typo))")
    assert (world.sync(), may_write(node, key)) == ({"ldap:jan": "left"}, False)
    assert world.connect(urls=(f"ldap://127.0.0.1:{free_port()}", slapd.tls_url)) is None
    assert (world.sync(), may_write(node, key)) == ({"ldap:jan": "active"}, True)


@pytest.mark.long
def test_the_metrics_count_sign_ins_changes_and_failures(world):
    token = world.send(sessions.CreateToken("metrics", ("admin:GetMetrics",))).token
    metrics, dn = Scraper(world.node, token), world.add_writer("joe")
    with metrics.expecting(
        rises("sign_ins_total", 1, method="ldap", result="succeeded"),
        rises("ldap_user_changes_total", 1, state="left"),
        rises("ldap_syncs_total", result="succeeded"),
        rises("ldap_last_sync_timestamp_seconds"),
    ):
        assume(world.node, "joe")
        world.slapd.delete(dn)
        world.sync()
    with metrics.expecting(becomes("ldap_sync_failing", 1)):
        world.connect(user_bases=(f"ou=typo,{SUFFIX}",))
    assert metrics.checked >= LDAP_FAMILIES


def test_a_referral_is_not_followed(world):
    slapd, abroad, branch = world.slapd, f"ou=abroad,{SUFFIX}", f"ou=branch,{PEOPLE}"
    slapd.add(abroad, "organizationalUnit")
    world.add_writer("kim", f"uid=kim,{abroad}")
    world.add_writer("lou")
    slapd.add(branch, "referral", ref=f"ldap://127.0.0.2:{slapd.port}/{abroad}")
    slapd.add(person_dn("kim"), "alias", aliasedObjectName=f"uid=kim,{abroad}")
    before = len(slapd.log())
    assert is_refused(world, "kim")
    assert may_write(world.node, assume(world.node, "lou"))
    assert "referral" in world.connect(user_bases=(branch,))
    assert refusal(world, ldap.SyncLdap())[0] == 503
    assert "(IP=127.0.0.2:" not in slapd.log()[before:]


def test_no_password_is_sent_to_a_server_that_is_not_verified(world):
    slapd = world.slapd
    for url in slapd.url, slapd.tls_url:
        assert world.connect(urls=(url,)) is None
        assert "certificate verify failed" in world.connect(urls=(url,), ca_certificates="")
        assert "mismatch" in world.connect(urls=(url.replace("127.0.0.1", "127.0.0.2"),))
    binds = [line for line in slapd.log().splitlines() if f'"{READER}" mech=SIMPLE' in line]
    assert binds
    assert not [line for line in binds if line.endswith(" ssf=0")]
    assert world.connect(ca_certificates="", allow_plaintext=True) is None


@pytest.mark.long
def test_a_person_with_more_groups_than_can_be_read_has_no_access(world):
    dn = world.add_writer("max")
    world.add_writer("ned")
    world.new_key("max"), world.new_key("ned")
    for number in range(100):
        world.slapd.add_group(f"many-{number}", dn)
    assert is_refused(world, "max")
    assert world.sync() == {"ldap:max": "unresolved", "ldap:ned": "active"}


@pytest.mark.long
def test_guessing_is_limited_whatever_the_spelling_but_a_busy_job_is_not(world):
    node, names = world.node, [f"olga-{number}" for number in range(NAME_BURST + 3)]
    world.add_writer("olga", uid=["olga", *names])
    with ThreadPoolExecutor(24) as pool:
        list(pool.map(lambda _: assume(node, "olga", address="127.0.0.7"), range(24)))
    assert [*world.sync()] == ["ldap:olga"]
    statuses = [ask_sts(node, name, "guess")["status"] for name in names]
    assert (statuses[:NAME_BURST], statuses[-1]) == ([400] * NAME_BURST, 429)
    form = {"user": "OLGA", "password": password_of("olga"), "is_ldap": True}
    assert connect(node, headers=CONSOLE).post("/session", json=form).status_code == 429
    assume(node, "olga", address="127.0.0.7")  # other clients cannot lock her out
    sprayed = [ask_sts(node, f"who-{n}", address="127.0.0.8") for n in range(ADDRESS_BURST + 2)]
    assert sprayed[-1]["Code"] == "Throttling"


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"urls": ("ldap://user:secret@host",)}, "a URL must look like"),
        ({"user_filter": "(uid=*%s*)"}, "must compare an attribute with %s"),
        ({"user_filter": "(&(uid=%s)"}, "is not an LDAP filter"),
        ({"group_filter": "(objectClass=*)"}, "must contain %d or %s"),
        ({"user_bases": ("people",)}, "is not a distinguished name"),
        ({"bind_dn": ""}, "give both a bind DN and its password"),
        ({"ca_certificates": "none"}, "not in PEM format"),
        ({"account": "nobody"}, "no such account"),
    ],
)
def test_settings_that_cannot_work_are_refused(shared, changes, message):
    request = ldap.SetLdap(shared.slapd.settings(**changes), READER_PASSWORD)
    assert message in refusal(shared, request)[1]


def test_removing_the_directory_ends_all_access(world):
    world.add_writer("pia")
    key = world.new_key(person_dn("PIA"))
    assert refusal(world, ldap.RemoveLdap())[0] == 409
    world.send(ldap.RemoveLdap(force=True))
    assert not may_write(world.node, key)
    assert "no LDAP directory" in ask_sts(world.node, "pia")["Message"]
    assert world.send(iam.ListAccessKeys()) == []
    world.connect()
