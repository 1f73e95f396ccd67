"""The documentation keeps its links and anchors when the console serves it."""

from ext.console.manual import render_page


def test_a_page_has_anchors_and_tables_but_no_raw_html_or_dead_links():
    page = render_page(
        "# 1. Use `mc`\n\n<!-- Generated -->\n\n| a |\n|---|\n| <script> |\n\n"
        "[guide](../how-to/a.md#b) [code](../../deploy/x.yaml)",
        depth=1,
    )
    assert '<h1 id="1-use-mc">' in page
    assert "<td>&lt;script&gt;</td>" in page
    assert '<a href="../how-to/a.md#b">guide</a> <a>code</a>' in page
    assert 'href="../../static/styles/manual.css"' in page
    assert "Generated" not in page
