"""Moving, copying and deleting the results of a search in all directories."""

import pytest
from playwright.sync_api import expect

from tests.e2e.console.steps import (
    amounts,
    choose,
    contents,
    fill_bucket,
    fill_form,
    left_out,
    submit,
)

pytestmark = [pytest.mark.e2e, pytest.mark.long]


def select_results(console, bucket, text, count):
    console.visit(f"/objects/{bucket}?below=1&find={text}")
    expect(console.page.locator("a.entry")).to_have_count(count)
    console.page.get_by_role("checkbox", name="Select all").check()


@pytest.mark.parametrize("verb", ["Move", "Copy"])
def test_results_with_one_name_never_get_one_key(console, page, node, verb):
    bucket, objects = f"twins-{verb.lower()}", {"in/a/IMG_1.jpg": b"a", "in/b/c/IMG_1.jpg": b"b"}
    fill_bucket(node, bucket, objects)
    fill_bucket(node, "elsewhere", {})
    select_results(console, bucket, "img", 2)
    console.press(verb)
    page.get_by_label("Replace objects").check()
    for destination in "elsewhere", bucket:
        fill_form(page, {"To the bucket": destination, "To the directory": f"{destination}/"})
        console.press(verb)
        expect(page.get_by_role("alert")).to_contain_text(f"would become {destination}/IMG_1.jpg")
    assert contents(node, bucket) == objects
    assert contents(node, "elsewhere") == {}
    console.check("same-destination")
    page.get_by_label("Keep the directories").check()
    fill_form(page, {"To the directory": "photos"})
    submit(console, verb)
    arrived = {"photos/a/IMG_1.jpg": b"a", "photos/b/c/IMG_1.jpg": b"b"}
    assert contents(node, bucket) == arrived | (objects if verb == "Copy" else {})


def test_results_are_gathered_in_one_directory_unless_they_have_changed(console, page, node):
    fill_bucket(node, "gathered", {"a/1.jpg": b"1", "b/c/2.jpg": b"2", "d/3.jpg": b"3", "e": b""})
    select_results(console, "gathered", "jpg", 3)
    console.press("Move")
    fill_form(page, {"To the directory": "all"})
    fill_bucket(node, "gathered", {"d/3.jpg": b"newer"})
    console.press("Move")
    expect(left_out(page)).to_have_text(["d/3.jpg: It has changed meanwhile."])
    expected = {"all/1.jpg": b"1", "all/2.jpg": b"2", "d/3.jpg": b"newer", "e": b""}
    assert contents(node, "gathered") == expected


def test_results_are_deleted_unless_they_have_changed(console, page, node):
    objects = {"a/1.tmp": b"1", "b/2.tmp": b"2", "c/3.tmp": b"3", "c/kept": b""}
    fill_bucket(node, "swept", objects, **{"x-amz-server-side-encryption": "AES256"})
    select_results(console, "swept", "tmp", 3)
    choose(page, "a/1.tmp", "Delete")
    submit(console, "Delete")
    select_results(console, "swept", "tmp", 2)
    console.press("Delete")
    fill_bucket(node, "swept", {"c/3.tmp": b"newer"})
    console.press("Delete")
    expect(page.get_by_role("alert")).to_contain_text("c/3.tmp: It has changed meanwhile")
    assert contents(node, "swept") == {"c/3.tmp": b"newer", "c/kept": b""}


def test_a_directory_that_is_found_opens_as_one_and_takes_its_objects_once(console, page, node):
    fill_bucket(node, "marked", {"x/trips/": b"", "x/trips/rome": b"1", "x/trips/a/oslo": b"2"})
    select_results(console, "marked", "trips", 3)
    console.press("Copy")
    expect(amounts(page)).to_have_text(["To be copied: 3 objects (2 B)"])
    fill_form(page, {"To the directory": "y"})
    submit(console, "Copy")
    copies = {key for key in contents(node, "marked") if key.startswith("y/")}
    assert copies == {"y/trips/", "y/trips/rome", "y/trips/a/oslo"}
    page.get_by_role("link", name="x/trips (directory)").click()
    expect(page.locator("a.entry")).to_have_text(["a (directory)", "rome"])
