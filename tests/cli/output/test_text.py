"""Each spelling of a size has one meaning."""

import pytest

from cli.output.text import parse_size


@pytest.mark.parametrize(
    ("text", "count"),
    [
        ("500", 500),
        ("500B", 500),
        ("2TB", 2 * 10**12),
        ("4.1 gb", 4_100_000_000),
        ("1kB", 1000),
        ("1.5TiB", 3 << 39),
        ("500Gi", 500 << 30),
    ],
)
def test_a_whole_unit_means_the_same_in_storectl_and_in_mc(text, count):
    assert parse_size(text) == count
    assert parse_size(text, letter_base=1000) == count


def test_a_single_letter_is_binary_except_in_mc():
    assert parse_size("10G") == 10 << 30
    assert parse_size("10G", letter_base=1000) == 10**10


@pytest.mark.parametrize("text", ["", "G", "-1", "1iB", "1X", "1e3", "1,5G"])
def test_anything_else_is_refused(text):
    with pytest.raises(ValueError, match="is not a size"):
        parse_size(text)
