"""The background work that only stores of version 1.0 need, at feature level 1 or with several erasure sets."""
