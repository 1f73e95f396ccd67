"""Rewinding a bucket or a directory in the browser."""

import time
from datetime import UTC, datetime

import pytest
from playwright.sync_api import expect

from cli.s3_client import send_s3
from tests.e2e.console.steps import (
    VERSIONING,
    choose,
    contents,
    fill_bucket,
    fill_form,
    sign_in_with_policy,
    submit,
)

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
    console.press("More actions for this directory")
    console.page.get_by_role("menuitem", name="Rewind").click()
    fill_form(console.page, {"Time": to})


def listed(page, name):
    return page.get_by_role("list", name=name).get_by_role("listitem")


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
    submit(console, "Rewind")
    expect(page.get_by_role("dialog")).to_contain_text("Restored 1 object (1 B), and deleted 1.")
    console.check("rewind-result")
    assert contents(node, "files") == old
    for label in ("Undo…", "Show the plan", "Rewind", "Done"):
        expect(page.get_by_role("button", name=label, exact=True)).to_be_visible()
        submit(console, label)
    assert contents(node, "files") == damaged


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
    advice = f"To continue, rewind to {to.replace('+00:00', 'Z')}."
    expect(page.get_by_role("dialog")).to_contain_text(advice)
