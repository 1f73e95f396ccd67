"""Stream multiplexing over one connection, with per-stream flow control."""
