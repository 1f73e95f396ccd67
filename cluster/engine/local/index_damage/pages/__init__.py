"""Cuts damaged pages out of an SQLite index, so that the rest of it stays in service (ADR 84).

`repair` directs the work. It repeats a failed read or commit on a connection from `page_access`, which notes the pages
that SQLite reads. `cuts` follows these pages through `raw_pages` to the damaged one, and plans a new content for its
parent. `page_access` writes that content, and in the same transaction `tables` adjusts the other tables and records the
lost keys. `recount` later corrects the totals of the buckets.

`detachments` remembers the pages that were cut out, and puts their rows back if they become readable. `shapes` tells
whether such a page, or a root, can belong to its table.
"""
