"""The commands that observe a running cluster: `top`, `trace` and `doctor`."""
