"""Rewinding a bucket or a directory in the browser."""

import time
from contextlib import contextmanager
from datetime import UTC, datetime

import pytest
from playwright.sync_api import expect

from cli.client import send_request
from cli.s3_client import send_s3
from cluster.admin.api.snapshots import CreateSnapshot, ListSnapshots
from tests.e2e.console.steps import (
    VERSIONING,
    choose,
    contents,
    fill_bucket,
    fill_form,
    listed,
    open_rewind,
    press_through,
    reload_despite_question,
    sign_in_with_policy,
    submit,
)
from tests.support.console.driver import Console
from tests.support.tier.processes import add_tier, ask, other_store, transition_rule

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def fill_versioned(node, bucket, objects):
    """Returns the time after the last write, as the dialog takes it."""
    send_s3(node.state, "PUT", bucket)
    send_s3(node.state, "PUT", bucket, query={"versioning": ""}, body=VERSIONING)
    fill_bucket(node, bucket, objects)
    time.sleep(0.01)
    now = datetime.now(UTC).isoformat(timespec="milliseconds")
    time.sleep(0.01)
    return now


def rewind_open_directory(console, to):
    open_rewind(console)
    fill_form(console.page, {"Time": to})


@contextmanager
def console_abroad(browser, node, locale):
    """Yields a console whose browser is five and a half hours ahead of UTC."""
    with browser.new_context(locale=locale, timezone_id="Asia/Kolkata") as context:
        console = Console(context.new_page())
        console.sign_in(node)
        yield console
        assert console.problems == []


def test_a_bucket_is_rewound_and_the_rewind_is_undone(console, page, node):
    old = {"changed": b"1", "same": b"2"}
    to = fill_versioned(node, "files", old)
    fill_bucket(node, "files", {"changed": b"x", "added": b"y"})
    damaged = contents(node, "files")
    console.visit("/objects/files")
    rewind_open_directory(console, to)
    console.check("rewind-time")
    submit(console, "Show the plan")
    expect(listed(page, "Changes")).to_have_text(["added: delete", "changed: restore"])
    console.check("rewind-plan")
    assert contents(node, "files") == damaged
    meanwhile = {"same": b"after the plan", "later": b"after the plan"}
    fill_bucket(node, "files", meanwhile)
    submit(console, "Rewind")
    expect(page.get_by_role("dialog")).to_contain_text("Restored 1 object (1 B), and deleted 1.")
    console.check("rewind-result")
    assert contents(node, "files") == old | meanwhile
    fill_bucket(node, "files", {"last": b"after the rewind"})
    press_through(console, "Undo…", "Show the plan")
    expect(listed(page, "Changes")).to_have_text(["added: restore", "changed: restore"])
    console.check("rewind-undo")
    press_through(console, "Undo", "Done")
    assert contents(node, "files") == damaged | meanwhile | {"last": b"after the rewind"}


def test_a_bucket_without_versioning_is_rewound_to_a_snapshot_and_another_tab_undoes_that(
    console, page, node
):
    old = {"changed": b"1", "deleted": b"2"}
    fill_bucket(node, "plain", old)
    send_request(node.state, CreateSnapshot("plain", "good"))
    fill_bucket(node, "plain", {"changed": b"x", "added": b"y"})
    send_s3(node.state, "DELETE", "plain", "deleted")
    damaged = contents(node, "plain")
    console.visit("/objects/plain")
    open_rewind(console)
    expect(page.get_by_label("Return to")).to_have_value("good")
    console.check("rewind-to-snapshot")
    press_through(console, "Show the plan", "Rewind", "Done")
    assert contents(node, "plain") == old

    page.evaluate("sessionStorage.clear()")
    console.visit("/buckets/plain/snapshots")
    choose(page, "rewind-", "Undo the rewind")
    press_through(console, "Show the plan", "Undo", "Done")
    assert contents(node, "plain") == damaged


def test_where_no_snapshot_can_be_taken_the_undo_is_a_rewind_to_a_time(console, page, node):
    to = fill_versioned(node, "tiered", {"k": b"old"})
    fill_bucket(node, "tiered", {"k": b"new"})
    with other_store("cold") as remote:
        add_tier(node, "COLD", remote, "cold")
        rule = transition_rule("COLD").replace(b"<Days>0<", b"<Days>99<")
        ask(node, "PUT", "/tiered", rule, "lifecycle")
        console.visit("/objects/tiered")
        rewind_open_directory(console, to)
        submit(console, "Show the plan")
        expect(page.get_by_role("dialog")).to_contain_text("also reverts what clients have written")
        submit(console, "Rewind")
        assert contents(node, "tiered") == {"k": b"old"}
        press_through(console, "Undo…", "Show the plan", "Rewind", "Done")
        assert contents(node, "tiered") == {"k": b"new"}
    assert send_request(node.state, ListSnapshots("tiered")).buckets[0].snapshots == []


def test_one_undo_covers_a_rewind_that_was_continued_after_a_reload(console, node):
    keys = [f"{number:03}" for number in range(520)]  # two pages
    to = fill_versioned(node, "halves", dict.fromkeys(keys, b"old"))
    fill_bucket(node, "halves", dict.fromkeys(keys, b"new"))
    sign_in_with_policy(console, node, "bob", ("s3:*", "arn:aws:s3:::halves*"))
    page = console.page
    console.visit("/objects/halves")
    rewind_open_directory(console, to)
    submit(console, "Show the plan")

    def answer_only_the_first_page(route):
        if not route.request.post_data_json["after"]:
            route.fallback()

    page.route("**/api/v1/bucket/rewind", answer_only_the_first_page)
    with page.expect_request(lambda sent: (sent.post_data_json or {}).get("after")):
        console.press("Rewind")
    reload_despite_question(page)
    page.unroute("**/api/v1/bucket/rewind")
    assert set(contents(node, "halves").values()) == {b"old", b"new"}

    open_rewind(console)
    console.check("rewind-halfway")
    press_through(console, "Continue…", "Show the plan", "Rewind", "Done")
    assert contents(node, "halves") == dict.fromkeys(keys, b"old")
    page.reload()
    open_rewind(console)
    press_through(console, "Undo…", "Show the plan", "Undo", "Done")
    assert contents(node, "halves") == dict.fromkeys(keys, b"new")


def test_a_user_restores_a_deleted_directory_and_sees_what_is_left(console, node):
    to = fill_versioned(node, "team", {"gone/a": b"1", "gone/b": b"2", "other": b"3"})
    for key in ("gone/a", "gone/b", "other"):
        send_s3(node.state, "DELETE", "team", key)
    sign_in_with_policy(
        console, node, "ann", ("s3:*", ["arn:aws:s3:::team", "arn:aws:s3:::team/*"])
    )
    page = console.page
    console.visit("/objects/team")
    page.get_by_label("Show deleted objects").check()
    choose(page, "gone", "Rewind")
    fill_form(page, {"Time": to})
    submit(console, "Show the plan")
    expect(listed(page, "Changes")).to_have_count(2)
    send_s3(node.state, "PUT", "team", "gone/b", body=b"meanwhile")
    submit(console, "Rewind")
    expect(listed(page, "Problems")).to_contain_text(["b: A client has written it"])
    console.check("rewind-incomplete")
    submit(console, "Done")
    assert contents(node, "team") == {"gone/a": b"1", "gone/b": b"meanwhile"}


def test_times_that_cannot_be_used_are_explained(console, page, node):
    fill_versioned(node, "young", {"k": b"1"})
    console.visit("/objects/young")
    rewind_open_directory(console, "")
    for to, message in [
        ("yesterday", "Enter an age"),
        ("2026-02-30", "Enter an age"),
        ("2h", "has existed only since"),
        ("2999-01-01 12:00", "is in the future"),
    ]:
        fill_form(page, {"Time": to})
        console.press("Show the plan")
        expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text(message)
    fill_form(page, {"Time": "0s"})
    submit(console, "Show the plan")
    expect(page.get_by_role("dialog", name="There is nothing to change")).to_be_visible()


def test_a_rewind_that_an_outage_has_stopped_says_how_to_go_on(console, page, node):
    to = fill_versioned(node, "outage", {"k": b"old"})
    fill_bucket(node, "outage", {"k": b"new"})
    console.visit("/objects/outage")
    rewind_open_directory(console, to)
    submit(console, "Show the plan")
    unavailable = {"status": 503, "json": {"error": "the quorum is lost"}}
    page.route("**/api/v1/bucket/rewind", lambda route: route.fulfill(**unavailable))
    console.press("Rewind")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("Choose Rewind again")
    submit(console, "Cancel")
    expect(page.get_by_role("dialog")).to_contain_text("To continue or undo it, open the bucket")
    submit(console, "Done")
    page.unroute("**/api/v1/bucket/rewind")
    open_rewind(console)
    press_through(console, "Undo…")
    console.press("Show the plan")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("has changed nothing")
    submit(console, "Cancel")
    open_rewind(console)
    press_through(console, "Continue…", "Show the plan", "Rewind", "Done")
    assert contents(node, "outage") == {"k": b"old"}


@pytest.mark.parametrize(
    ("locale", "shown"),
    [
        ("en-US", "Feb 3, 2999, 9:30:00\u202fPM"),
        ("en-GB", "3 Feb 2999, 21:30:00"),
        ("de-DE", "03.02.2999, 21:30:00"),
    ],
)
def test_times_are_read_and_answered_as_the_console_shows_them(browser, node, locale, shown):
    bucket = f"zoned-{locale.lower()}"
    fill_versioned(node, bucket, {})
    with console_abroad(browser, node, locale) as console:
        page = console.page
        console.visit(f"/objects/{bucket}")
        rewind_open_directory(console, "")
        for label, typed in [
            ("Time", shown),
            ("Time", shown.replace(":00", "")),
            ("Time", " 2999-2-3 21:30 "),
            ("Time", "2999-02-03 8:00-08:00"),
            ("Or pick a date", "2999-02-03T21:30"),
        ]:
            fill_form(page, {label: typed})
            with page.expect_response("**/rewind/plan?*") as answer:
                console.press("Show the plan")
            assert "2999-02-03T16:00:00Z is in the future" in answer.value.text()
            expect(page.get_by_role("alert")).to_contain_text(f"{shown} is in the future")


def test_a_plan_names_all_changes_and_a_reload_says_where_it_has_stopped(console, page, node):
    to = fill_versioned(node, "reloaded", {})
    fill_bucket(node, "reloaded", {f"{number:02}": b"" for number in range(30)})
    console.visit("/objects/reloaded")
    rewind_open_directory(console, to)
    submit(console, "Show the plan")
    expect(listed(page, "Changes")).to_have_text([f"{number:02}: delete" for number in range(30)])
    console.check("rewind-long-plan")
    page.route("**/api/v1/bucket/rewind", lambda _: None)  # it is never answered
    console.press("Rewind")
    expect(page.get_by_text("Keep this dialog open")).to_be_visible()
    reload_despite_question(page)
    expect(page.locator(".toast.warning")).to_contain_text("reloaded/ has stopped halfway")
    page.reload()
    expect(page.locator(".shell h1")).to_be_visible()
    expect(page.locator(".toast")).to_have_count(0)


def test_a_rewind_over_a_gap_in_the_history_needs_consent(console, page, node):
    to = fill_versioned(node, "gaps", {"key": b"old"})
    fill_bucket(node, "gaps", {"key": b"new"})
    page.goto("about:blank")  # or its requests would fail meanwhile
    node.kill()
    node.start()
    page.context.clear_cookies()
    console.sign_in(node)
    console.visit("/objects/gaps")
    rewind_open_directory(console, to)
    submit(console, "Show the plan")
    consent = page.get_by_label("Go on, although")
    expect(consent).not_to_be_checked()
    page.get_by_role("dialog").get_by_role("button", name="Rewind").click()
    expect(consent).to_be_focused()
    assert contents(node, "gaps") == {"key": b"new"}
    consent.check()
    submit(console, "Rewind")
    expect(page.get_by_role("dialog")).to_contain_text("Restored 1 object")
    assert contents(node, "gaps") == {"key": b"old"}
