"""No editor saves over a change that it has not shown, and a repeated form ends as its last submission says."""

import json

import pytest
from playwright.sync_api import expect

from cli.client import send_request
from cli.s3_client import S3Refusal, send_s3
from cluster.admin.api import (
    buckets,
    groups,
    healing,
    iam,
    inline_policies,
    ldap,
    providers,
    remotes,
    roles,
)
from cluster.admin.api.layout_plan import ChangeCode
from ext.notifications.api import AddTarget, ListDeadLetters, RemoveTarget, TargetSettings
from tests.e2e.console.steps import (
    VERSIONING,
    choose,
    contents,
    fill_bucket,
    fill_form,
    lose_the_answer,
    read,
    sign_in_with_policy,
    submit,
)
from tests.support.console.driver import ADMIN_LISTENER
from tests.support.e2e.node import running_node
from tests.support.identity.clients import policy_of, trusting
from tests.support.notifications.receivers import Receiver, rules_xml
from tests.support.waiting import block_until

pytestmark = [pytest.mark.e2e, pytest.mark.long]
LOCKING = {"x-amz-bucket-object-lock-enabled": "true"}
PASSWORD = "correct horse battery"


def policy(effect, resource="*", **more):
    statement = {"Effect": effect, "Action": "s3:GetObject", "Resource": resource, **more}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def deny(bucket):
    return policy("Deny", f"arn:aws:s3:::{bucket}/secret/*", Principal="*")


def allow(bucket):
    return policy("Allow", f"arn:aws:s3:::{bucket}/open/*", Principal="*")


def cors(origin):
    rule = f"<AllowedOrigin>{origin}</AllowedOrigin><AllowedMethod>GET</AllowedMethod>"
    return f"<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>"


def block(name):
    return f"<PublicAccessBlockConfiguration><{name}>true</{name}></PublicAccessBlockConfiguration>"


def website(index):
    return f"<WebsiteConfiguration><IndexDocument><Suffix>{index}</Suffix></IndexDocument></WebsiteConfiguration>"


def logging(bucket):
    target = f"<TargetBucket>{bucket}</TargetBucket><TargetPrefix>log/</TargetPrefix>"
    return f"<BucketLoggingStatus><LoggingEnabled>{target}</LoggingEnabled></BucketLoggingStatus>"


def tagging(name):
    return f"<Tagging><TagSet><Tag><Key>{name}</Key><Value>1</Value></Tag></TagSet></Tagging>"


ENCRYPTION = (
    "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"
    "</ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
)
DEFAULT_RETENTION = (
    "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>"
    "<Mode>GOVERNANCE</Mode><Days>9</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
)
# By bucket: the setting, what the page shows, what it becomes, the tab, and the two buttons.
SETTINGS = {
    "added": ("policy", None, deny("added"), "permissions", "Add a policy", "Save"),
    "edited": ("policy", allow("edited"), deny("edited"), "permissions", "Edit the policy", "Save"),
    "gone": ("policy", allow("gone"), None, "permissions", "Edit the policy", "Save"),
    "drop": ("policy", allow("drop"), deny("drop"), "permissions", "Delete the policy", "Delete"),
    "block": (
        "publicAccessBlock",
        block("BlockPublicAcls"),
        block("RestrictPublicBuckets"),
        "permissions",
        "Stop blocking",
        "Stop blocking",
    ),
    "site": ("website", website("a"), website("b"), "settings", "Change the website", "Save"),
    "logged": ("logging", None, logging("logged"), "settings", "Change the access log", "Save"),
    "sse": ("encryption", None, ENCRYPTION, "settings", "Change the encryption", "Save"),
    "worm": ("object-lock", None, DEFAULT_RETENTION, "settings", "Change Object Lock", "Save"),
}


def put_setting(node, bucket, name, document, key=""):
    method = "DELETE" if document is None else "PUT"
    send_s3(node.state, method, bucket, key, query={name: ""}, body=(document or "").encode())


def stored(node, bucket, name, key=""):
    try:
        return read(node, bucket, key, **{name: ""}).body
    except S3Refusal:
        return None


def expect_refusal(console, label, text="meanwhile, so nothing was done"):
    """Submits the open dialog, which must refuse, and cancels it."""
    console.press(label)
    expect(console.page.get_by_role("alert")).to_contain_text(text)
    submit(console, "Cancel")


def lose_answer(page, path):
    """Lets the next request to an operation take effect, and cuts its connection."""
    page.route(f"**/api/v1{path}", lose_the_answer, times=1)


def user_info(node, name):
    return next(iter(send_request(node.state, iam.ListUsers(name))), None)


def test_no_setting_of_a_bucket_is_saved_over_a_change(console, page, node):
    for bucket, (name, shown, changed, tab, opener, saver) in SETTINGS.items():
        send_s3(node.state, "PUT", bucket, headers=LOCKING if name == "object-lock" else {})
        if shown:
            put_setting(node, bucket, name, shown)
        console.visit(f"/buckets/{bucket}/{tab}")
        put_setting(node, bucket, name, changed)
        before = stored(node, bucket, name)
        console.press(opener)
        expect(page.get_by_role("dialog")).to_contain_text(bucket)
        if bucket == "added":
            console.press("Add to the policy")
        expect_refusal(console, saver)
        assert stored(node, bucket, name) == before, bucket


def test_the_deletion_of_a_rule_shows_it_and_spares_a_newer_one(console, page, node):
    fill_bucket(node, "origins", {})
    put_setting(node, "origins", "cors", cors("https://a.example"))
    console.visit("/buckets/origins/permissions")
    choose(page, "rule 1", "Delete")
    expect(page.get_by_role("dialog")).to_contain_text("https://a.example")
    put_setting(node, "origins", "cors", cors("https://b.example"))
    console.press("Delete")
    expect(page.get_by_role("alert")).to_contain_text("The rules have changed")
    console.check("stale-rule")
    assert b"b.example" in stored(node, "origins", "cors")


def test_a_template_grants_a_directory_and_not_the_names_that_begin_like_it(console, page, node):
    fill_bucket(node, "downloads", {})
    console.visit("/buckets/downloads/permissions")
    console.press("Add a policy")
    fill_form(page, {"Prefix (optional)": "public"})
    console.press("Add to the policy")
    submit(console, "Save")
    (statement,) = json.loads(stored(node, "downloads", "policy"))["Statement"]
    assert statement["Resource"] == "arn:aws:s3:::downloads/public/*"


def test_a_template_is_not_added_at_the_cost_of_a_repeated_name(console, page, node):
    fill_bucket(node, "repeated", {})
    console.visit("/buckets/repeated/permissions")
    console.press("Add a policy")
    editor = page.get_by_label("Policy document")
    two_conditions = policy(
        "Allow",
        "arn:aws:s3:::repeated/*",
        Principal="*",
        Condition={"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}},
        Second={"Bool": {"aws:SecureTransport": "true"}},
    ).replace("Second", "Condition")
    two_lists = deny("repeated").removesuffix("}") + ', "Statement": []}'
    for text in two_conditions, two_lists:
        editor.fill(text)
        console.press("Add to the policy")
        expect(editor).to_have_value(text)
        expect(page.get_by_role("dialog")).to_contain_text("given twice")


def test_tags_are_not_saved_over_other_tags_or_onto_another_object(console, page, node):
    def save(name):
        console.press("Add a tag")
        page.get_by_label("Name of the tag").last.fill(name)
        console.press("Save tags")

    fill_bucket(node, "tagged", {"dir/a": b"first"})
    console.visit("/objects/tagged?prefix=dir/&key=dir/a")
    page.get_by_role("radio", name="Tags").check()
    for count, name in enumerate(["one", "two"], 1):
        save(name)
        expect(page.get_by_text("The tags are saved.")).to_have_count(count)
    put_setting(node, "tagged", "tagging", tagging("theirs"), "dir/a")
    save("mine")
    expect(page.get_by_role("alert")).to_contain_text("have changed meanwhile")
    console.check("stale-tags")
    console.press("Show the current tags")
    expect(page.get_by_label("Name of the tag")).to_have_count(1)
    expect(page.get_by_label("Name of the tag")).to_have_value("theirs")
    send_s3(node.state, "PUT", "tagged", "dir/a", body=b"2", headers={"x-amz-tagging": "theirs=1"})
    save("mine")
    expect(page.get_by_role("alert")).to_contain_text("have changed meanwhile")
    assert b"mine" not in stored(node, "tagged", "tagging", "dir/a")


def test_a_newer_retention_or_version_is_not_superseded(console, page, node):
    send_s3(node.state, "PUT", "kept", headers=LOCKING)
    fill_bucket(node, "kept", {"a": b"1"})
    fill_bucket(node, "kept", {"a": b"2"})
    console.visit("/objects/kept?key=a")
    page.get_by_role("radio", name="Lock").check()
    console.press("Change the retention")
    until = "<RetainUntilDate>2100-01-01T00:00:00Z</RetainUntilDate>"
    put_setting(
        node, "kept", "retention", f"<Retention><Mode>GOVERNANCE</Mode>{until}</Retention>", "a"
    )
    expect_refusal(console, "Save")
    expect(page.get_by_text("(governance mode)")).to_be_visible()

    page.get_by_role("radio", name="Versions").check()
    expect(page.locator(".versions li")).to_have_count(2)
    fill_bucket(node, "kept", {"a": b"3"})
    console.press("Restore")
    expect(page.locator(".toast.danger")).to_contain_text("has changed meanwhile")
    assert contents(node, "kept") == {"a": b"3"}


def test_a_deletion_spares_a_newer_object_and_keeps_its_promise_of_versions(console, page, node):
    fill_bucket(node, "doomed", {"dir/a": b"old"})
    console.visit("/objects/doomed?prefix=dir/")
    fill_bucket(node, "doomed", {"dir/a": b"new"})
    choose(page, "a", "Delete")
    expect(page.get_by_role("dialog")).to_contain_text("doomed/dir/a")
    expect_refusal(console, "Delete", "dir/a: It has changed meanwhile")

    put_setting(node, "doomed", "versioning", VERSIONING.decode())
    console.visit("/objects/doomed?prefix=dir/")
    choose(page, "a", "Delete")
    expect(page.get_by_role("dialog")).to_contain_text("can be restored")
    put_setting(node, "doomed", "versioning", VERSIONING.decode().replace("Enabled", "Suspended"))
    expect_refusal(console, "Delete")
    assert contents(node, "doomed") == {"dir/a": b"new"}


def test_a_policy_that_was_changed_or_deleted_is_not_written_back(console, page, node):
    for change in iam.SetPolicy("mine", policy("Deny")), iam.RemovePolicy("mine"):
        send_request(node.state, iam.SetPolicy("mine", policy("Allow")))
        console.visit("/access/policies")
        console.press("Edit mine")
        expect(page.get_by_role("dialog")).to_be_visible()
        send_request(node.state, change)
        expect_refusal(console, "Save")
    assert "mine" not in [one.policy for one in send_request(node.state, iam.ListPolicies())]


def test_the_editors_of_a_user_refuse_a_change_or_a_namesake(console, page, node):
    def begin(item, *changes):
        console.visit("/access/users")
        for change in changes:
            send_request(node.state, change)
        choose(page, "ann", item)

    send_request(node.state, iam.AddUser("ann"))
    begin("Policies", iam.AttachPolicy("ann", "consoleAdmin"))
    page.get_by_role("checkbox", name="readonly").check()
    expect_refusal(console, "Save")
    begin("Quota", buckets.SetUserQuota("ann", objects=5))
    expect_refusal(console, "Save")
    ann = user_info(node, "ann")
    assert (ann.policies, ann.quota_objects) == (("consoleAdmin",), 5)
    for item, label in (
        ("Set password", "Save"),
        ("Create access key", "Create"),
        ("Delete", "Delete"),
    ):
        begin(item, iam.RemoveUser("ann"), iam.AddUser("ann"))
        if item == "Set password":
            fill_form(page, {"New password": PASSWORD})
        expect_refusal(console, label)
    assert not user_info(node, "ann").has_password


def test_a_namesake_is_not_enabled(console, page, node):
    def create_key(name):
        return iam.CreateAccessKey("holder", access_key=name)

    send_request(node.state, iam.AddUser("holder"))
    for tab, name, add, disable, remove in [
        ("users", "eve", iam.AddUser, iam.DisableUser, iam.RemoveUser),
        ("groups", "crew", groups.AddGroup, groups.DisableGroup, groups.RemoveGroup),
        ("keys", "NAMESAKE", create_key, iam.DisableAccessKey, iam.RemoveAccessKey),
    ]:
        for change in add, disable:
            send_request(node.state, change(name))
        console.visit(f"/access/{tab}")
        for change in remove, add, disable:
            send_request(node.state, change(name))
        choose(page, name, "Enable")
        expect(page.get_by_text(f"{name} has changed meanwhile")).to_be_visible()
        console.visit(f"/access/{tab}")
        expect(page.get_by_role("row", name=name)).to_contain_text("Disabled")
        choose(page, name, "Enable")
        expect(page.get_by_text(f"{name} is enabled")).to_be_visible()


def test_a_namesake_of_a_key_is_not_rotated_or_deleted(console, page, node):
    send_request(node.state, iam.AddUser("keeper"))
    create = iam.CreateAccessKey("keeper", access_key="REUSED")
    send_request(node.state, create)
    for item, label in ("Rotate the secret", "Rotate"), ("Delete", "Delete"):
        console.visit("/access/keys")
        for change in iam.RemoveAccessKey("REUSED"), create:
            send_request(node.state, change)
        choose(page, "REUSED", item)
        expect_refusal(console, label)


def test_attachments_end_as_the_last_submission_says(console, page, node):
    send_request(node.state, iam.AddUser("bob"))
    console.visit("/access/users")
    choose(page, "bob", "Policies")
    page.get_by_role("checkbox", name="consoleAdmin").check()
    lose_answer(page, "/user/attach")
    console.press("Save")
    expect(page.get_by_role("alert")).to_contain_text("does not answer")
    page.get_by_role("checkbox", name="consoleAdmin").uncheck()
    page.get_by_role("checkbox", name="readonly").check()
    submit(console, "Save")
    assert user_info(node, "bob").policies == ("readonly",)


def test_the_editors_of_groups_and_roles_refuse_a_change(console, page, node):
    inline = "group", "staff", "own"
    for request in (
        iam.AddUser("fay"),
        groups.AddGroup("staff"),
        inline_policies.SetInlinePolicy(*inline, policy("Allow")),
        roles.AddRole("audit", policy_of(trusting("root:root"))),
    ):
        send_request(node.state, request)
    for tab, name, item, change in (
        ("groups", "staff", "Members", groups.AddGroupMember("staff", "fay")),
        ("groups", "staff", "Inline policy own", inline_policies.RemoveInlinePolicy(*inline)),
        (
            "roles",
            "audit",
            "Trust policy",
            roles.SetTrustPolicy("audit", policy_of(trusting("root:user/fay"))),
        ),
    ):
        console.visit(f"/access/{tab}")
        choose(page, name, item)
        expect(page.get_by_role("dialog")).to_be_visible()
        send_request(node.state, change)
        expect_refusal(console, "Save")


def test_the_settings_of_other_servers_are_not_written_back(console, page, node):
    def provider(label):
        settings = providers.ProviderSettings("https://127.0.0.1:1", audiences=("a",), label=label)
        return providers.SetProvider("sso", settings)

    def directory(base):
        return ldap.SetLdap(ldap.LdapSettings(("ldaps://127.0.0.1:1",), (base,)))

    def remote(*allowed):
        settings = remotes.RemoteSettings(
            url=node.endpoint, access_key=node.access_key, buckets=allowed
        )
        return remotes.AddRemote("west", settings, node.secret_key, replace=True)

    target = AddTarget("hook", TargetSettings(kind="webhook", url="http://127.0.0.1:1/"))
    for path, name, shown, change, inputs in (
        ("/access/providers", "sso", provider("Old"), provider("New"), {}),
        ("/access/ldap", "the directory", directory("dc=old"), directory("dc=new"), {}),
        ("/remotes", "west", remote(), remote("only"), {"Secret key": node.secret_key}),
        ("/targets", "hook", target, RemoveTarget("hook"), {}),
    ):
        send_request(node.state, shown)
        console.visit(path)
        choose(page, name, "Edit")
        fill_form(page, inputs)
        expect(page.get_by_role("dialog")).to_be_visible()
        send_request(node.state, change)
        expect_refusal(console, "Save")
    send_request(node.state, ldap.RemoveLdap())  # or later tests would sign in with it

    console.visit("/access/providers")
    send_request(node.state, providers.SetProvider("late", provider("Late").settings))
    console.press("Add provider")
    fill_form(page, {"Name": "late", "Issuer": "https://127.0.0.1:1"})
    expect_refusal(console, "Add provider", "exists already")


def test_dead_letters_that_were_not_listed_are_not_discarded(console, page, node):
    def keys():
        return [one.event.key for one in send_request(node.state, ListDeadLetters("picky"))]

    with Receiver(lambda _: 400) as hook:
        send_request(node.state, AddTarget("picky", TargetSettings(kind="webhook", url=hook.url)))
        fill_bucket(node, "letters", {})
        put_setting(node, "letters", "notification", rules_xml("picky:webhook").decode())
        fill_bucket(node, "letters", {"listed": b""})
        block_until(keys)
        console.visit("/targets/picky")
        fill_bucket(node, "letters", {"later": b""})
        block_until(lambda: "later" in keys())
        console.press("Discard all")
        submit(console, "Discard")
        assert keys() == ["later"]


def test_a_plan_that_has_changed_is_shown_instead_of_carried_out(console, tmp_path):
    with running_node(tmp_path, drives=4, arguments=(*ADMIN_LISTENER, "--erasure=3+1")) as node:
        dialog = console.page.get_by_role("dialog")
        console.sign_in(node)
        console.visit("/nodes")
        console.press("Change the code")
        fill_form(console.page, {"Code": "2+2"})
        expect(dialog).to_contain_text("Now (3+1)")
        send_request(node.state, ChangeCode("2+1", force=True))
        block_until(lambda: node.status()["code"] == "2+1" and not node.status()["code_change"])
        console.press("Change the code")
        expect(dialog).to_contain_text("The plan has changed meanwhile")
        expect(dialog).to_contain_text("Now (2+1)")
        console.page.goto("about:blank")  # it would poll the stopped node


def test_the_limit_of_repair_is_not_set_over_a_newer_one(console, page, node):
    console.visit("/nodes")
    console.press("Limit…")
    send_request(node.state, healing.ThrottleBackgroundWork(50))
    expect_refusal(console, "Set the limit")


def test_an_object_that_its_acl_publishes_is_marked(console, page, node):
    fill_bucket(node, "mixed", {"open": b""}, **{"x-amz-acl": "public-read"})
    console.visit("/objects/mixed?key=open")
    expect(page.get_by_role("dialog")).to_contain_text("Its ACL grants READ to everyone")
    console.check("public-object")


@pytest.mark.parametrize("fault", ["password", "user-add", "key-create", "outage"])
def test_a_new_user_ends_as_the_last_submission_says(console, page, node, fault):
    def cut_off(route):
        page.route("**/api/v1/**", lambda other: other.abort())
        route.abort()

    name = f"after-{fault}"
    console.visit("/access/users")
    console.press("Add user")
    password = "x" * 2000 if fault == "password" else PASSWORD
    fill_form(page, {"Name": name, "Password (optional)": password})
    page.get_by_role("checkbox", name="consoleAdmin").check()
    page.get_by_role("checkbox", name="Create an access key").check()
    if fault == "outage":
        page.route("**/api/v1/key/create", cut_off, times=1)
    elif fault != "password":
        lose_answer(page, "/" + fault.replace("-", "/"))
    console.press("Add user")
    expect(page.get_by_role("alert")).not_to_be_empty()
    assert (user_info(node, name) is not None) == (fault == "outage")
    page.unroute_all()
    fill_form(page, {"Password (optional)": ""})
    page.get_by_role("checkbox", name="consoleAdmin").uncheck()
    page.get_by_role("checkbox", name="readonly").check()
    submit(console, "Add user")
    key = page.get_by_role("textbox", name="Access key").input_value()
    user = user_info(node, name)
    assert (user.policies, user.has_password) == (("readonly",), False)
    keys = send_request(node.state, iam.ListAccessKeys())
    assert [one.access_key for one in keys if one.user == name] == [key]


def test_a_bucket_is_created_with_all_its_settings_or_not_at_all(console, node):
    page, everywhere = console.page, "arn:aws:s3:::*"
    sign_in_with_policy(
        console,
        node,
        "founder",
        (["s3:CreateBucket", "s3:ListBucket", "s3:DeleteBucket"], everywhere),
    )
    console.visit("/buckets")
    console.press("Create bucket")
    fill_form(page, {"Name": "founded"})
    page.get_by_role("checkbox", name="Keep versions").check()
    console.press("Create bucket")
    expect(page.get_by_role("alert")).to_contain_text("Access is denied")
    assert stored(node, "founded", "location") is None
    page.get_by_role("checkbox", name="Keep versions").uncheck()
    submit(console, "Create bucket")
    console.visit("/buckets")
    console.press("Create bucket")
    fill_form(page, {"Name": "founded"})
    expect_refusal(console, "Create bucket", "exists already")
