"""Clients of each protocol, many of them without a library."""
