"""Parsers for the parts of SQLite's files for which SQLite has no interface. None of them performs I/O."""
