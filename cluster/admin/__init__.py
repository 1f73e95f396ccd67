"""The operations with which an operator inspects and changes a cluster."""
