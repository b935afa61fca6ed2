"""Starts clusters of each topology, and reads their state."""
