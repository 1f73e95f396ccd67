"""The commands that observe a running cluster: `top`, `trace`, `watch` and `doctor`."""
