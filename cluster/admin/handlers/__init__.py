"""The handlers of the built-in admin operations. Each module serves the messages of the same module in `api`."""
