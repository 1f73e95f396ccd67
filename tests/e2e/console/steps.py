"""Steps that the tests of several pages share."""

import json
from urllib.parse import parse_qs, unquote, urlsplit

from playwright.sync_api import expect

from cli.client import send_request
from cli.s3_client import send_s3
from cluster.admin.api import iam

S3 = "**/api/v1/s3?*"
VERSIONING = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"


def fill_bucket(node, bucket, objects, **headers):
    send_s3(node.state, "PUT", bucket)
    for key, body in objects.items():
        send_s3(node.state, "PUT", bucket, key, body=body, headers=headers)


def read(node, bucket, key="", **query):
    return send_s3(node.state, "GET", bucket, key, query=query)


def contents(node, bucket):
    """Returns the data of the current objects of a bucket, by their keys."""
    listing = read(node, bucket, **{"encoding-type": "url"}).xml()
    keys = [unquote(key.text) for key in listing.iter("Key")]
    return {key: read(node, bucket, key).body for key in keys}


def choose(page, subject, item):
    page.get_by_role("button", name=f"Actions for {subject}").click()
    page.get_by_role("menuitem", name=item, exact=True).click()


def submit(console, label):
    """Presses the button of the open dialog, and waits until that has closed."""
    dialog = console.page.get_by_role("dialog").last.element_handle()
    console.press(label)
    dialog.wait_for_element_state("hidden")


def fill_form(page, values):
    """Fills in the inputs of the open dialog, by their exact labels."""
    for label, value in values.items():
        page.get_by_role("dialog").get_by_label(label, exact=True).fill(value)


def upload(console, files):
    """Uploads files, which are given as their data by their names, to the open directory."""
    with console.page.expect_file_chooser() as chooser:
        console.press("Upload files")
    chooser.value.set_files(
        [{"name": name, "mimeType": "", "buffer": data} for name, data in files.items()]
    )


def sign_in_with_policy(console, node, user, *statements):
    """Signs in as a new user. Each statement is a pair of actions and resources that it is allowed."""
    allowed = [{"Effect": "Allow", "Action": one, "Resource": on} for one, on in statements]
    document = json.dumps({"Version": "2012-10-17", "Statement": allowed})
    send_request(node.state, iam.SetPolicy(user, document))
    send_request(node.state, iam.AddUser(user, policies=(user,)))
    send_request(node.state, iam.SetPassword(user, "correct horse battery"))
    console.sign_in(node, user, "correct horse battery")


def amounts(page):
    """Returns the lines in which the open dialog counts what it would delete."""
    return page.get_by_role("list", name="Amount").get_by_role("listitem")


def listed(page, name):
    """Returns the lines of the list with this name, such as the "Changes" of a rewind."""
    return page.get_by_role("list", name=name).get_by_role("listitem")


def press_through(console, *labels):
    """Presses a button in each of several dialogs, of which one opens the next."""
    for label in labels:
        dialog = console.page.get_by_role("dialog").last
        expect(dialog.get_by_role("button", name=label, exact=True)).to_be_visible()
        submit(console, label)


def open_rewind(console):
    """Opens the dialog that rewinds the directory on display."""
    console.press("More actions for this directory")
    console.page.get_by_role("menuitem", name="Rewind").click()
    expect(console.page.get_by_role("dialog")).to_be_visible()


def left_out(page):
    """Returns the lines in which the open dialog names what it has not moved or copied."""
    return page.get_by_role("list", name="Left out").get_by_role("listitem")


def intercept(page, method, key, handle):
    """Passes the route of the next S3 request with this method and key to `handle`."""
    seen = []

    def decide(route):
        named = parse_qs(urlsplit(route.request.url).query).get("key")
        if seen or (route.request.method, named) != (method, [key]):
            return route.fallback()
        seen.append(route)
        return handle(route)

    page.route(S3, decide)


def lose_the_answer(route):
    """Lets a request take effect, and cuts its connection."""
    assert route.fetch().ok
    route.abort()


def reload_despite_question(page):
    """Reloads the console, which must make the browser ask first."""
    questions = []

    def agree(question):
        questions.append(question.type)
        question.accept()

    page.once("dialog", agree)
    page.reload()
    assert questions == ["beforeunload"]
