"""Remote procedure calls, one per stream: framing, flow control and replay detection."""
