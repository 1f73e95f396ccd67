"""The pages for buckets, objects and access, in a real browser against a real node."""

import base64
import contextlib
import json
import random
import re
import urllib.request
import zipfile

import pytest
from playwright.sync_api import expect

from cli.client import send_request
from cli.s3_client import S3Refusal, send_s3
from cluster.admin.api import iam
from cluster.admin.api.buckets import SetBucketQuota
from cluster.admin.api.providers import ListProviders, PolicyGrant
from tests.e2e.console.steps import VERSIONING, amounts, choose, contents, fill_bucket, read, submit
from tests.support.console.driver import ADMIN_LISTENER, DESKTOP, Console
from tests.support.e2e.node import running_node
from tests.support.migrate.stores import connect
from tests.support.replication.sites import add_remote, rule, set_rules, status
from tests.support.tier.processes import add_tier, list_keys, run, transition_rule
from tests.support.waiting import block_until
from tests.support.website.processes import web_configuration

pytestmark = pytest.mark.e2e
MARKUP = "<img src=x onerror=console.error('ran')>"
SCRIPT = b"<script>console.error('ran')</script>"
PIXEL = base64.b64decode(
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAABCAYAAAAfFcSJAAAADUlEQVR42mNkYPhfDwAChwGA60e6kgAAAABJRU5ErkJggg=="
)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    root = tmp_path_factory.mktemp("node")
    with running_node(root, arguments=(*ADMIN_LISTENER, web_configuration(root))) as node:
        yield node


@pytest.fixture(scope="module")
def tab(browser):
    with browser.new_context(viewport=DESKTOP, locale="en-GB") as context:
        yield Console(context.new_page())


@pytest.fixture
def console(tab, node):
    """A tab in which root is signed in. The tests share it, because a new one costs more than most of them."""
    if not tab.page.locator(".account strong", has_text="root").count():
        tab.page.context.clear_cookies()
        tab.page.goto("about:blank")
        tab.sign_in(node)
    yield tab
    problems, tab.problems = tab.problems, []
    assert not problems, "\n".join(problems)


@pytest.fixture
def page(console):
    return console.page


def type_into_form(page, *values):
    """Fills in the inputs from the focused one on and submits them, by keyboard alone."""
    for number, value in enumerate(values, 1):
        page.keyboard.insert_text(value)
        page.keyboard.press("Tab" if number < len(values) else "Enter")


def pick(console, button, files):
    with console.page.expect_file_chooser() as chooser:
        console.press(button)
    chooser.value.set_files(files)


def drop(page, path):
    """Drops a file or a directory as the operating system would, which a synthetic event cannot do."""
    session = page.context.new_cdp_session(page)
    data = {"items": [], "files": [str(path)], "dragOperationsMask": 1}
    for kind in ("dragEnter", "dragOver", "drop"):
        session.send("Input.dispatchDragEvent", {"type": kind, "x": 600, "y": 300, "data": data})
    session.detach()


def download(page, start):
    with page.expect_download() as started:
        start()
    return started.value


@pytest.mark.long
def test_files_are_uploaded_and_never_replaced_without_asking(console, page, node, tmp_path):
    console.visit("/buckets")
    page.get_by_role("button", name="Create bucket").first.click()
    page.get_by_label("Name").fill("uploads")
    page.get_by_label("Keep versions").check()
    console.press("Create bucket")
    expect(page.get_by_text("This bucket is empty")).to_be_visible()

    files = {"tree/large.bin": random.Random(1).randbytes(17 << 20), "tree/a/100% #1.png": PIXEL}
    for name, content in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content)
    pick(console, "Upload directory", tmp_path / "tree")
    expect(page.get_by_role("heading", name="2 files uploaded")).to_be_visible()
    assert {name: read(node, "uploads", name).body for name in files} == files
    assert read(node, "uploads", "tree/large.bin").headers["etag"].endswith('-2"')

    changed = tmp_path / "changed/tree"
    (changed / "empty").mkdir(parents=True)
    (changed / "large.bin").write_bytes(b"dropped")
    drop(page, changed)
    expect(page.get_by_text("An object with this name exists.")).to_be_visible()
    assert read(node, "uploads", "tree/large.bin").body == files["tree/large.bin"]
    console.press("Replace large.bin")
    expect(page.get_by_role("heading", name="2 files uploaded")).to_be_visible()
    assert read(node, "uploads", "tree/large.bin").body == b"dropped"
    page.get_by_role("link", name="tree (directory)").click()
    expect(page.get_by_role("link", name="empty (directory)")).to_be_visible()
    console.check("objects")
    console.press("Close the uploads")

    page.get_by_role("link", name="large.bin").click()
    page.get_by_role("radio", name="Versions").check()
    console.press("Restore")
    expect(page.locator(".versions li")).to_have_count(3)
    expect(page.locator(".versions strong").first).to_have_text(re.compile(r"\d:\d\d:\d\d$"))
    assert read(node, "uploads", "tree/large.bin").body == files["tree/large.bin"]


@pytest.mark.long
def test_a_refused_upload_says_why_and_can_be_retried(console, page, node, tmp_path):
    fill_bucket(node, "small", {})
    send_request(node.state, SetBucketQuota("small", bytes=1000))
    console.visit("/objects/small")
    content = bytes(8 << 20)  # more than the sockets hold when the node refuses it
    (tmp_path / "big").write_bytes(content)
    pick(console, "Upload files", tmp_path / "big")
    expect(page.locator(".uploads")).to_contain_text("may hold 1000 B,")
    send_request(node.state, SetBucketQuota("small"))
    console.press("Retry big")
    expect(page.get_by_role("link", name="big")).to_be_visible()
    assert read(node, "small", "big").body == content
    console.press("Close the uploads")


@pytest.mark.long
def test_hostile_names_are_shown_read_and_deleted_as_they_are(console, page, node):
    shown = {
        "..": "..",
        "%2e%2e #?&key=+": "%2e%2e #?&key=+",
        "\x01\r\n": "U+0001U+000DU+000A",
        " a\u202egnp.exe": "␣aU+202Egnp.exe",
        MARKUP: MARKUP,
        "é" * 510: "é" * 510,
    }
    objects = {f"..//{name}": name.encode() for name in shown}
    fill_bucket(node, "hostile", objects | {"kept": b""})
    console.visit("/objects/hostile")
    page.get_by_role("link", name=".. (directory)").click()
    page.get_by_role("link", name="empty name (directory)").click()
    expect(page.locator("a.entry")).to_have_text([shown[name] for name in sorted(shown)])
    for index, name in enumerate(sorted(shown)):
        page.locator("a.entry").nth(index).click()
        if name == "..":
            page.reload()  # the address opens the same object again
            console.press("Share")
            # The browser must not resolve the dots.
            link = page.get_by_role("textbox", name="Link").input_value()
            with urllib.request.urlopen(
                page.evaluate("link => new URL(link).href", link)
            ) as answer:
                assert answer.read() == b".."
            page.keyboard.press("Escape")
        saved = download(page, lambda: console.press("Download"))
        assert saved.path().read_bytes() == name.encode()
        page.keyboard.press("Escape")

    page.get_by_role("checkbox", name="Select all").check()
    with zipfile.ZipFile(
        download(page, lambda: console.press("Download as ZIP")).path()
    ) as archive:
        *members, renamings = archive.namelist()
        assert renamings == "storectl-renamed-objects.txt"
        assert sorted(map(archive.read, members)) == sorted(objects.values())
    console.press("Delete")
    submit(console, "Delete")
    assert [key.text for key in read(node, "hostile").xml().iter("Key")] == ["kept"]


def test_objects_never_run_in_the_origin_of_the_console(console, page, node):
    drawing = b'<svg xmlns="http://www.w3.org/2000/svg">%b</svg>' % SCRIPT
    objects = {"page.html": SCRIPT, "drawing.svg": drawing, "fake.png": SCRIPT, "real.png": PIXEL}
    fill_bucket(node, "active", objects, **{"content-type": "text/html"})
    for key in ("page.html", "drawing.svg"):
        console.visit(f"/objects/active?key={key}")
        expect(page.locator("pre.preview")).to_have_text(objects[key].decode())
    console.visit("/objects/active?key=fake.png")
    expect(page.get_by_text("The browser cannot show this content")).to_be_visible()
    console.visit("/objects/active?key=real.png")
    expect(page.locator(".preview img")).to_have_js_property("naturalWidth", 1)
    console.check("object")
    page.get_by_role("radio", name="Tags").check()
    console.press("Add a tag")
    type_into_form(page, "team", "web")
    expect(page.get_by_text("The tags are saved.")).to_be_visible()
    assert b"<Key>team</Key><Value>web</Value>" in read(node, "active", "real.png", tagging="").body

    url = f"{node.admin_url}/api/v1/s3?bucket=active&key=page.html&response-content-disposition=inline"
    saved = download(page, lambda: page.evaluate("url => { location.href = url; }", url))
    assert saved.path().read_bytes() == SCRIPT


@pytest.mark.long
def test_long_listings_have_pages_and_a_bucket_can_be_deleted_with_them(console, page, node):
    fill_bucket(node, "many", {f"{number:03}": b"" for number in range(103)})
    console.visit("/objects/many")
    expect(page.locator("a.entry")).to_have_count(100)
    console.press("Next")
    expect(page.locator("a.entry")).to_have_text(["100", "101", "102"])
    page.get_by_role("searchbox").fill("05")
    expect(page.locator("a.entry")).to_have_count(10)

    send_s3(node.state, "PUT", "many", query={"versioning": ""}, body=VERSIONING)
    send_s3(node.state, "DELETE", "many", "000")
    send_s3(node.state, "POST", "many", "open", query={"uploads": ""})
    console.visit("/buckets")
    choose(page, "many", "Delete")
    page.get_by_label("Type the name").fill("many")
    console.press("Delete bucket")
    expect(page.get_by_role("alert")).to_contain_text("not empty")
    page.get_by_label("Delete all objects").check()
    expect(amounts(page)).to_contain_text(["102 objects (0 B)", "1 old version (0 B)"])
    console.save_picture("delete-bucket")
    submit(console, "Delete bucket")
    with pytest.raises(S3Refusal, match="NoSuchBucket"):
        read(node, "many")


@pytest.mark.long
def test_a_directory_is_renamed_and_an_object_whose_name_is_taken_stays(console, page, node):
    fill_bucket(node, "tidy", {"old/a": b"1", "old/b/c": b"2", "new/a": b"other"})
    console.visit("/objects/tidy")
    choose(page, "old", "Rename")
    page.get_by_label("New name").fill("new")
    console.press("Rename")
    page.get_by_role("button", name="Merge").click()
    expect(page.get_by_role("list", name="Left out")).to_have_text("old/a: The new name is taken.")
    submit(console, "Cancel")
    assert contents(node, "tidy") == {"old/a": b"1", "new/b/c": b"2", "new/a": b"other"}


@pytest.mark.long
def test_the_null_version_is_never_lost_without_asking(console, page, node):
    fill_bucket(node, "paused", {})
    for versioning in VERSIONING, VERSIONING.replace(b"Enabled", b"Suspended"):
        send_s3(node.state, "PUT", "paused", query={"versioning": ""}, body=versioning)
        send_s3(node.state, "PUT", "paused", "key", body=versioning)
    send_s3(node.state, "DELETE", "paused", "key")
    console.visit("/objects/paused?key=key")
    console.press("Download")
    expect(page.get_by_text("There is nothing to download, because it was deleted")).to_be_visible()
    page.get_by_role("radio", name="Versions").check()
    expect(page.locator(".versions li")).to_have_count(2)
    send_s3(node.state, "PUT", "paused", "key", body=b"newer")  # which replaces the marker
    console.press("Undo")
    expect(page.get_by_text("This version has been replaced")).to_be_visible()
    console.press("Restore")
    expect(page.get_by_role("dialog", name="Restore this version?")).to_be_visible()
    assert read(node, "paused", "key").body == b"newer"
    submit(console, "Restore")
    # The copy begins only when the dialog has closed.
    block_until(lambda: read(node, "paused", "key").body == VERSIONING)
    page.keyboard.press("Escape")


@pytest.mark.long
def test_rules_are_saved_with_all_that_the_form_does_not_show(console, page, node):
    def put(prefix, days):
        body = (
            "<LifecycleConfiguration><Rule><Status>Enabled</Status><Filter>"
            f"<Prefix>{prefix}</Prefix></Filter><Expiration>"
            f"<Days>{days}</Days></Expiration></Rule></LifecycleConfiguration>"
        )
        send_s3(
            node.state,
            "PUT",
            "ruled",
            query={"lifecycle": ""},
            body=body.encode(),
            headers=any_size,
        )

    any_size = {"x-amz-transition-default-minimum-object-size": "varies_by_storage_class"}
    fill_bucket(node, "ruled", {})
    put("", 1)
    console.visit("/buckets/ruled/lifecycle")
    put("&#10;", 9)
    choose(page, "rule 1", "Edit")
    console.press("Save")
    expect(page.get_by_role("alert")).to_contain_text("The rules have changed")
    expect(page.get_by_text("Objects after 9 days")).to_be_visible()
    submit(console, "Cancel")
    choose(page, "rule 1", "Edit")
    submit(console, "Save")
    stored = read(node, "ruled", lifecycle="")
    assert stored.xml().findtext("Rule/Filter/Prefix") == "\n"
    assert any_size.items() <= dict(stored.headers).items()


@pytest.mark.long
def test_a_dialog_that_is_closed_early_still_reports_its_outcome(console, page, node):
    def submit_and_close(path, label):
        held = []
        page.route(f"**/api/v1{path}", lambda route: held.append(route), times=1)  # noqa: PLW0108
        with page.expect_request(f"**{path}"):
            console.press(label)
        submit(console, "Cancel")
        held[0].continue_()

    console.visit("/access/accounts")
    console.press("Create account")
    page.get_by_label("Name").fill("not a name")
    submit_and_close("/account/create", "Create account")
    expect(page.locator(".toast.danger", has_text="not a name")).to_be_visible()
    console.visit("/access/tokens")
    console.press("Create token")
    page.get_by_label("Label").fill("early")
    submit_and_close("/token/create", "Create")
    expect(page.get_by_role("textbox", name="Token")).to_be_visible()
    submit(console, "Done")
    choose(page, "early", "Revoke")
    submit(console, "Revoke")


@pytest.mark.long
def test_uploads_go_where_the_page_says_and_are_not_dropped_silently(console, page, node):
    fill_bucket(node, "partial", {"logs/a": b"", "logs2": b""})
    console.visit("/objects/partial?prefix=logs")
    expect(page.locator("a.entry")).to_have_text(["logs (directory)", "logs2"])
    file = {"name": "new", "mimeType": "text/plain", "buffer": b"text"}
    pick(console, "Upload files", file)
    expect(page.get_by_role("heading", name="1 file uploaded")).to_be_visible()
    assert read(node, "partial", "new").body == b"text"

    with page.expect_file_chooser() as chooser:
        console.press("Upload files")
    cookies = page.context.cookies()
    page.context.clear_cookies()
    chooser.value.set_files(file | {"name": "late"})
    expect(page.locator(".uploads")).to_have_text(
        "1 file not uploaded, because the session has ended"
    )
    console.press("Close the uploads")
    page.context.add_cookies(cookies)
    page.reload()


@pytest.mark.long
def test_tiers_are_shown_and_their_rules_survive_an_edit(console, page, node):
    add_tier(node, "COLD", node, "cold")
    fill_bucket(node, "warm", {"old": bytes(200_000)})
    send_s3(node.state, "PUT", "warm", query={"lifecycle": ""}, body=transition_rule("COLD"))
    run(node, "tier", "run", "warm")
    console.visit("/buckets/warm/lifecycle")
    expect(page.get_by_role("table", name="Tiers")).to_contain_text("cold/")
    expect(page.get_by_text("Old versions to COLD after 0 days")).to_be_visible()
    choose(page, "rule 1", "Edit")
    page.get_by_label("Prefix").fill("logs/")
    submit(console, "Save")
    rule = read(node, "warm", lifecycle="").xml().find("Rule")
    assert [rule.findtext(path) for path in ("Filter/Prefix", "Transition/Days")] == ["logs/", "0"]
    console.visit("/buckets/warm/usage")
    expect(page.get_by_text("On tiers")).to_be_visible()
    for key in list_keys(node, "cold"):
        send_s3(node.state, "DELETE", "cold", key)
    run(node, "scrub", "start", "--wait", status=1)
    console.visit("/nodes")
    page.get_by_role("button", name="List the copies").click()
    expect(page.get_by_role("table", name="Lost copies")).to_contain_text("warm")
    page.keyboard.press("Escape")
    send_s3(node.state, "DELETE", "warm", "old")


@pytest.mark.long
def test_forms_write_the_settings_of_a_bucket(console, page, node):
    fill_bucket(node, "site", {})
    tagged = (
        b"<Rule><ID>old</ID><Status>Enabled</Status><Filter><Tag><Key>a</Key>"
        b"<Value>b</Value></Tag></Filter><Expiration><Days>9</Days></Expiration></Rule>"
    )
    lifecycle = b"<LifecycleConfiguration>%b</LifecycleConfiguration>" % tagged
    send_s3(node.state, "PUT", "site", query={"lifecycle": ""}, body=lifecycle)
    console.visit("/buckets/site/lifecycle")
    choose(page, "rule 1", "Edit")
    page.get_by_label("Prefix").fill("<logs>/")
    console.press("Save")
    expect(page.get_by_text("also counts what lacks the tags")).to_be_visible()
    console.press("Save the rule")
    expect(page.get_by_role("dialog")).to_have_count(0)
    rule = read(node, "site", lifecycle="").xml().find("Rule")
    paths = ["Filter/And/Prefix", "Filter/And/Tag/Value", "Expiration/Days"]
    assert list(map(rule.findtext, paths)) == ["<logs>/", "b", "9"]

    console.visit("/buckets/site/permissions")
    console.press("Add a policy")
    page.get_by_label("Policy document").fill("{}")
    expect(page.get_by_text("Statement must be a list")).to_be_visible()
    console.press("Add to the policy")
    expect(page.get_by_text("This policy makes the bucket public")).to_be_visible()
    submit(console, "Save")
    expect(page.get_by_text("This bucket is public.")).to_be_visible()
    console.press("Add a rule")
    page.get_by_label("Origins").fill("https://a.test, https://b.test")
    submit(console, "Save")
    assert len(read(node, "site", cors="").xml().findall("CORSRule/AllowedOrigin")) == 2
    expect(page.get_by_text("https://a.test")).to_be_visible()
    console.check("bucket-permissions")

    console.visit("/buckets/site/settings")
    for button, label, value, confirm, shown in [
        ("Turn on versioning", None, None, "Turn on", "Every write adds a version."),
        ("Change the encryption", "SSE-S3", None, "Save", "(SSE-S3)."),
        ("Change Object Lock", "Governance mode", None, "Turn on", "locked for 30 days"),
        ("Change the quota", "Size", "1.5", "Save", "0 B of 1.5 GiB"),
    ]:
        console.press(button)
        if label:
            control = page.get_by_role("dialog").get_by_label(label)
            control.fill(value) if value else control.check()
        submit(console, confirm)
        # The page is rendered again, and a click on a button that is just being replaced would be lost.
        expect(page.get_by_text(shown)).to_be_visible()
    assert b"AES256" in read(node, "site", encryption="").body
    assert b"<Days>30</Days>" in read(node, "site", **{"object-lock": ""}).body
    console.visit("/buckets")
    expect(page.get_by_role("link", name="site Public")).to_be_visible()
    console.check("buckets")


@pytest.mark.long
def test_a_website_is_enabled_and_then_shown_by_the_browser(console, page, node):
    public = {"x-amz-acl": "public-read", "content-type": "text/html"}
    pages = {
        "guide/index.html": b"<script src=a.js></script>",
        "guide/a.js": b"document.title='ran'",
    }
    fill_bucket(node, "pages", pages | {"oops.html": b"<h1>Oops</h1>"}, **public)
    console.visit("/buckets/pages/settings")
    console.press("Change the website")
    page.get_by_label("Serve the objects").check()
    page.get_by_role("dialog").get_by_label("Error document").fill("oops.html")
    submit(console, "Save")
    expect(page.get_by_text("pages.localhost")).to_be_visible()
    console.press("Change the access log")
    page.get_by_label("Target bucket").fill("pages")
    submit(console, "Save")
    expect(page.get_by_role("link", name="pages/pages/")).to_be_visible()
    console.check("bucket-website")

    site = node.endpoint.replace("127.0.0.1", "pages.localhost")
    with page.context.new_page() as visitor:
        visitor.goto(f"{site}/guide")
        assert (visitor.url, visitor.title()) == (f"{site}/guide/", "ran")
        assert visitor.goto(f"{site}/private").status == 403
        expect(visitor.get_by_role("heading")).to_have_text("Oops")

    console.press("Change the access log")
    page.get_by_label("Target bucket").fill("")
    submit(console, "Save")
    assert not len(read(node, "pages", logging="").xml())


@pytest.mark.long
def test_deduplication_is_turned_on_and_shows_its_savings(console, page, node):
    fill_bucket(node, "twins", {})
    console.visit("/buckets/twins/settings")
    console.press("Turn on deduplication")
    submit(console, "Turn on")
    expect(page.get_by_text("Equal objects and copies share their data.")).to_be_visible()
    for key in "abc":
        send_s3(node.state, "PUT", "twins", key, body=bytes(10 << 10))
    console.visit("/buckets/twins/usage")
    expect(page.get_by_text("of 30 KiB in account root")).to_be_visible()
    console.save_picture("deduplication")


@pytest.mark.long
def test_the_lock_of_an_object_is_edited(console, page, node):
    send_s3(node.state, "PUT", "vault", headers={"x-amz-bucket-object-lock-enabled": "true"})
    send_s3(node.state, "PUT", "vault", "deed", body=b"text")
    console.visit("/objects/vault")
    page.get_by_role("link", name="deed").click()
    page.get_by_role("radio", name="Lock").check()
    console.press("Place a legal hold")
    expect(page.get_by_role("button", name="Release the legal hold")).to_be_visible()
    assert b">ON<" in read(node, "vault", "deed", **{"legal-hold": ""}).body

    console.press("Change the retention")
    page.get_by_label("Governance mode").check()
    page.get_by_label("Retain until").fill("2099-06-15T12:00")
    submit(console, "Save")
    expect(page.get_by_text("(governance mode)")).to_be_visible()
    assert b"2099-06-1" in read(node, "vault", "deed", retention="").body
    console.save_picture("object-lock")

    console.press("Change the retention")
    page.get_by_label("No retention").check()
    console.press("Save")
    expect(page.get_by_role("dialog").last.get_by_role("alert")).to_contain_text("object lock")
    page.get_by_label("Bypass the governance retention").check()
    submit(console, "Save")
    with pytest.raises(S3Refusal, match="NoSuchObjectLockConfiguration"):
        read(node, "vault", "deed", retention="")


def test_encryption_keys_and_rotations_are_managed(console, page, node):
    assert node.storectl("encryption-key", "create", "doomed").returncode == 0
    console.visit("/access/encryption")
    choose(page, "doomed", "Schedule deletion")
    submit(console, "Schedule")
    expect(page.get_by_text("Pending deletion")).to_be_visible()
    choose(page, "doomed", "Cancel deletion")
    expect(page.get_by_text("Disabled", exact=True)).to_be_visible()
    choose(page, "Master key", "Rotate")
    submit(console, "Start")
    expect(page.get_by_text("A rotation is in progress")).to_be_visible()
    console.save_picture("encryption")
    console.press("Cancel the rotation")
    expect(page.get_by_text("A rotation is in progress")).to_be_hidden()


@pytest.mark.long
def test_tokens_and_providers_are_managed(console, page, node):
    console.visit("/access/tokens")
    console.press("Create token")
    page.get_by_label("Label").fill("scraper")
    submit(console, "Create")
    headers = {"Authorization": f"Bearer {page.get_by_role('textbox', name='Token').input_value()}"}
    scrape = urllib.request.Request(f"{node.admin_url}/metrics", headers=headers)
    urllib.request.urlopen(scrape).close()
    submit(console, "Done")
    console.save_picture("tokens")
    choose(page, "scraper", "Revoke")
    submit(console, "Revoke")
    expect(page.get_by_text("There are no tokens yet")).to_be_visible()

    console.visit("/access/providers")
    console.press("Add provider")
    page.get_by_label("Name", exact=True).fill("corp")
    page.get_by_label("Issuer").fill("http://127.0.0.1:1")
    page.get_by_label("Audiences").fill("store")
    page.get_by_label("Grants").fill("readonly:groups")
    console.press("Add provider")
    expect(page.get_by_role("dialog")).to_contain_text("is not POLICY:CLAIM=PATTERN")
    page.get_by_label("Grants").fill("readonly:groups=a=b&email=*")
    submit(console, "Add provider")
    choose(page, "corp", "Edit")
    page.get_by_label("Name on the sign-in page").fill("Corp")
    console.save_picture("provider")
    submit(console, "Save")
    [stored] = [one.settings for one in send_request(node.state, ListProviders())]
    assert stored.label == "Corp"
    assert stored.grants == (PolicyGrant("readonly", {"groups": "a=b", "email": "*"}),)
    expect(page.get_by_role("row", name="corp")).to_contain_text("readonly")


@pytest.mark.long
def test_a_new_user_sees_what_it_may_use_and_manages_its_own_credentials(console, page, node):
    fill_bucket(node, "team", {"notes": b"text"})
    fill_bucket(node, "private", {})
    console.visit("/access/policies")
    console.press("Create policy")
    page.get_by_label("Name", exact=True).fill("read-team")
    page.get_by_label("Bucket", exact=True).fill("team")
    console.press("Add to the policy")
    expect(page.get_by_text("The policy is valid.")).to_be_visible()
    submit(console, "Create policy")
    console.visit("/access/groups")
    console.press("Add group")
    page.get_by_label("Name").fill("readers")
    page.get_by_label("read-team").check()
    submit(console, "Add group")
    console.visit("/access/users")
    console.press("Add user")
    page.get_by_label("Name").fill("ann")
    page.get_by_label("Password").fill("first password")
    submit(console, "Add user")
    choose(page, "ann", "Groups")
    page.get_by_label("readers").check()
    submit(console, "Save")
    expect(page.get_by_role("cell", name="readers")).to_be_visible()
    console.check("access")

    console.press("Sign out")
    console.submit_password("ann", "first password")
    expect(page.locator("a.entry")).to_have_text(["team"])
    console.visit("/objects/private")
    expect(page.get_by_text("You are not allowed to see this")).to_be_visible()
    console.visit("/access")
    console.press("Change password")
    type_into_form(page, "first password", "second password", "second password")
    expect(page.get_by_text("Your password is changed.")).to_be_visible()
    console.visit("/access")  # waits until the page has been rendered again
    console.press("Create access key")
    submit(console, "Create")
    key = page.get_by_role("textbox", name="Access key").input_value()
    assert [
        (one.access_key, one.user) for one in send_request(node.state, iam.ListAccessKeys())
    ] == [(key, "ann")]


@pytest.mark.long
def test_the_replication_of_a_bucket_is_shown(console, page, node):
    for bucket in "near", "far":
        assert node.storectl("bucket", "create", bucket, "--versioning").returncode == 0
    console.visit("/buckets/near/replication")
    expect(page.get_by_text("There are no rules, so")).to_be_visible()
    add_remote(node, "self", node.endpoint, node)
    with contextlib.closing(connect(node)) as s3:
        set_rules(s3, "near", "self", rule("far", Filter={"Prefix": "<in>/"}))
        denial = {"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject"}
        policy = {"Statement": [denial | {"Resource": "arn:aws:s3:::far/*"}]}
        s3.put_bucket_policy(Bucket="far", Policy=json.dumps(policy))
        s3.put_object(Bucket="near", Key="<in>/a", Body=b"data")
        block_until(lambda: status(node, "near")[0].failing_keys)
        page.reload()
        expect(page.get_by_role("table", name="Failing keys")).to_contain_text("AccessDenied")
        expect(page.get_by_role("table", name="Replication rules")).to_contain_text("<in>/")
        console.check("replication")
        s3.delete_bucket_policy(Bucket="far")
        console.press("Resync")
        expect(page.get_by_role("table", name="Destinations")).to_contain_text("Up to date")
