"""Runs one remote procedure call over one stream: its frames, its flow control, and replay detection."""
