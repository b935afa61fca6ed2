"""Fixtures and helpers of one feature each."""
