"""Writes data, and checks that it was kept."""
