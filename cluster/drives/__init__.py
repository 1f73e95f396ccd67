"""The drive interface and its two implementations, for local directories and for the drives of other nodes."""
