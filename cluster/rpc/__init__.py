"""The RPCs between processes: their messages and framing, their client, and their server."""
