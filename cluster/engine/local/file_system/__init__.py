"""A drive's access to the operating system: its file calls, the threads that run them, and its mount and disk."""
