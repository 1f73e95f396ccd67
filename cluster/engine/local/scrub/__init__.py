"""Reads the files of a drive from its disk, and not from the page cache, for the scrubber."""
