"""The list of supported operations matches the server."""

from tests.support.s3.compatibility import FILE, NOTES, write


def test_the_list_is_up_to_date():
    text = write()
    assert FILE.read_text() == text, "run: python -m tests.support.s3.compatibility"
    assert all(f"| {name} | yes; " in text for name in NOTES)
